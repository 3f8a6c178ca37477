//! When this name server asks to lead the others.
//!
//! openraft's own timer has fixed times, and each of its attempts needs new syncs: with slow disks none would ever
//! succeed. This one waits longer if the disk is slow, and asks for the votes in advance. When openraft asks for them,
//! they are on disk already and come in time. Only the votes that openraft gets count, so safety does not depend on this.

use std::convert::Infallible;
use std::time::Duration;

use openraft::raft::VoteRequest;
use openraft::{Raft, ServerState, Vote};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio::time::timeout;

use super::peers::ServerId;
use super::{Consensus, Types};

const TICK: Duration = Duration::from_millis(100);
/// How long a leader may be silent.
const LEADER_SILENCE: Duration = Duration::from_secs(3);
/// After this silence the leader is asked whether it lives, which needs no disk. Its heartbeats come every 750 ms.
const PROBE_AFTER: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Between the probes of two followers, so that the first one wins before the second begins.
const STAGGER: Duration = Duration::from_millis(300);
/// How long an election may take.
const ELECTION_TIME: Duration = Duration::from_secs(1);
/// A winner syncs its vote, its victory and its first entry before its first heartbeat. One more is to spare.
const SYNCS: u32 = 4;
/// The longest sync that is waited for.
const SLOWEST_SYNC: Duration = Duration::from_secs(5);

#[derive(PartialEq)]
enum Canvass {
    Majority,
    NoMajority,
    OtherHasLongerLog,
}

impl Consensus {
    /// Puts off the next election.
    pub(super) fn is_led(&self) {
        *self.led_at.lock() = Instant::now();
    }

    /// Begins an election whenever no leader is heard.
    pub(super) async fn campaign(&self, raft: &Raft<Types>) -> Infallible {
        loop {
            // Chance keeps two name servers from beginning together.
            let chance = Duration::from_millis(fastrand::u64(..1_000));
            let mut is_early = false;
            while !is_early && !self.is_due(raft, chance) {
                tokio::time::sleep(TICK).await;
                is_early = self.is_leader_gone(raft).await;
            }
            let begun = Instant::now();
            // An early attempt goes on only with a majority, or a follower that is cut off would depose a sound leader.
            let goes_on = if is_early {
                timeout(PROBE_TIMEOUT + self.time_for_disk(), self.canvass(raft)).await
                    == Ok(Canvass::Majority)
            } else {
                self.canvass(raft).await != Canvass::OtherHasLongerLog
            };
            if goes_on && *self.led_at.lock() < begun {
                // It fails only if Raft has ended, which `take_part` reports.
                let _ = raft.trigger().elect().await;
            }
            if goes_on || !is_early {
                self.is_led();
            }
        }
    }

    /// Only for brokers with `quickFailover`, whose master may have gone with the leader's machine.
    async fn is_leader_gone(&self, raft: &Raft<Types>) -> bool {
        let now = raft.metrics().borrow().clone();
        let Some(leader) = now.current_leader else {
            return false;
        };
        let mut followers = now
            .membership_config
            .membership()
            .voter_ids()
            .filter(|id| *id != leader);
        let Some(rank) = followers.position(|id| id == self.member) else {
            return false;
        };
        let max_silence = PROBE_AFTER + STAGGER * rank as u32;
        let silence = || self.led_at.lock().elapsed();
        if silence() <= max_silence || !self.brokers.lock().watches_any() {
            return false;
        }
        // A leader on the disk of a hung master answers the probe, but cannot store the election of a successor.
        if silence() > max_silence + self.time_for_disk() && self.is_election_due() {
            return true;
        }
        let answer = timeout(
            PROBE_TIMEOUT,
            self.network.hello(ServerId::of_member(leader)),
        )
        .await;
        let lives =
            matches!(answer, Ok(Ok(hello)) if hello.member(ServerId::of_member(leader)) == leader);
        !lives && silence() > max_silence
    }

    fn is_election_due(&self) -> bool {
        let (now, brokers) = (self.now_ms(), self.brokers.lock());
        self.machine.read(|sets| brokers.is_election_due(sets, now))
    }

    fn time_for_disk(&self) -> Duration {
        self.log.sync_time().min(SLOWEST_SYNC) * SYNCS
    }

    fn is_due(&self, raft: &Raft<Types>, chance: Duration) -> bool {
        let now = raft.metrics().borrow().clone();
        let mut voters = now.membership_config.membership().voter_ids();
        let may_ask = now.state != ServerState::Leader && voters.any(|id| id == self.member);
        // While the log is written, the leader's requests wait.
        if !may_ask || self.log.is_writing() {
            self.is_led();
        }
        let usual = match now.current_leader {
            Some(_) => LEADER_SILENCE,
            None => ELECTION_TIME,
        };
        self.led_at.lock().elapsed() > usual + chance + self.time_for_disk()
    }

    /// Asks for the votes of the next term, until a majority has stored them or all have answered.
    async fn canvass(&self, raft: &Raft<Types>) -> Canvass {
        let now = raft.metrics().borrow().clone();
        let last = self.log.read(super::log::Content::last);
        let request = VoteRequest::new(Vote::new(now.current_term + 1, self.member), last);
        let members = now.membership_config.membership();
        let mut calls = JoinSet::new();
        for id in members.voter_ids().filter(|id| *id != self.member) {
            let server = members.get_node(&id).cloned().unwrap_or_default();
            let (peer, request) = (self.network.peer(id, &server), request.clone());
            calls.spawn(async move { peer.ask_vote(&request, SLOWEST_SYNC).await });
        }
        let mut missing = members.voter_ids().count() / 2;
        while missing > 0
            && let Some(answer) = calls.join_next().await
        {
            match answer {
                Ok(Ok(answer)) if answer.last_log_id > last => return Canvass::OtherHasLongerLog,
                Ok(Ok(answer)) if answer.vote_granted => missing -= 1,
                _ => {}
            }
        }
        if missing == 0 {
            Canvass::Majority
        } else {
            Canvass::NoMajority
        }
    }
}
