//! The Raft election timer, which decides when this name server stands for leader.
//!
//! openraft's own timer has fixed timeouts, and each attempt at an election needs new fsyncs. With slow disks, every
//! attempt would time out. The timer in this module waits longer if the disk is slow.
//!
//! This module also asks for the votes of the next term (*advance votes*) before it lets openraft start the election.
//! When openraft repeats those requests, the voters have already fsynced their votes and answer in time. Only the votes
//! that openraft collects count, so safety does not depend on this module.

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
const TIMEOUT_WITH_LEADER: Duration = Duration::from_secs(3);
/// A leader that has been silent for this long is probed, with a request that needs no disk I/O. Its heartbeats
/// normally come every 750 ms, which is 1.5 times `heartbeat_interval`.
const PROBE_AFTER: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// The followers probe one after another, this far apart, so that one wins the election before the next starts.
const STAGGER: Duration = Duration::from_millis(300);
const TIMEOUT_WITHOUT_LEADER: Duration = Duration::from_secs(1);
/// Before its first heartbeat, a winner needs three fsyncs: for its own vote, for the record that it has won, and for
/// its first log entry. The fourth is a margin.
const FSYNCS_PER_ELECTION: u32 = 4;
/// The timer allows at most this long for one fsync.
const MAX_FSYNC_TIME: Duration = Duration::from_secs(5);

#[derive(PartialEq)]
enum AdvanceVoteResult {
    Majority,
    NoMajority,
    OtherHasLongerLog,
}

impl Consensus {
    pub(super) fn reset_election_timer(&self) {
        *self.election_timer_start.lock() = Instant::now();
    }

    pub(super) async fn campaign(&self, raft: &Raft<Types>) -> Infallible {
        loop {
            // Jitter keeps two name servers from starting together.
            let jitter = Duration::from_millis(fastrand::u64(..1_000));
            // An attempt is early if the leader is found to be gone before the timer expires.
            let mut is_early_attempt = false;
            while !is_early_attempt && !self.poll_election_timer(raft, jitter) {
                tokio::time::sleep(TICK).await;
                is_early_attempt = self.is_leader_gone(raft).await;
            }
            let started = Instant::now();
            // An early attempt needs a majority of advance votes. Otherwise a partitioned follower would depose a
            // healthy leader.
            let should_elect = if is_early_attempt {
                timeout(
                    PROBE_TIMEOUT + self.fsync_allowance(),
                    self.request_advance_votes(raft),
                )
                .await
                    == Ok(AdvanceVoteResult::Majority)
            } else {
                self.request_advance_votes(raft).await != AdvanceVoteResult::OtherHasLongerLog
            };
            // Start the election only if the timer has not been reset meanwhile. A reset means that a leader has
            // appeared, or that this server has voted for another candidate.
            if should_elect && *self.election_timer_start.lock() < started {
                // Fails only if Raft has stopped, which `run_raft` reports.
                let _ = raft.trigger().elect().await;
            }
            // A failed early attempt must not postpone the regular timeout.
            if should_elect || !is_early_attempt {
                self.reset_election_timer();
            }
        }
    }

    /// Probes the leader, to detect its loss before the timer expires. A lost machine may have hosted both the leader
    /// and a master, and that master cannot be replaced until there is a new leader. Probes only if some broker has the
    /// setting `quickFailover`.
    async fn is_leader_gone(&self, raft: &Raft<Types>) -> bool {
        let metrics = raft.metrics().borrow().clone();
        let Some(leader) = metrics.current_leader else {
            return false;
        };
        let mut followers = metrics
            .membership_config
            .membership()
            .voter_ids()
            .filter(|id| *id != leader);
        let Some(rank) = followers.position(|id| id == self.raft_id) else {
            return false;
        };
        let max_silence = PROBE_AFTER + STAGGER * rank as u32;
        let silence = || self.election_timer_start.lock().elapsed();
        if silence() <= max_silence || !self.brokers.lock().any_uses_quick_failover() {
            return false;
        }
        // If the leader is silent while a master needs replacing, treat the leader as gone without a probe. The leader
        // and the master may share a hung disk. The leader would then still answer the probe, but could not commit the
        // election of a new master.
        if silence() > max_silence + self.fsync_allowance() && self.is_master_election_due() {
            return true;
        }
        let answer = timeout(
            PROBE_TIMEOUT,
            self.network.hello(ServerId::from_raft_id(leader)),
        )
        .await;
        // Compare the Raft id, because a server that has lost its log restarts with a new one. Check the silence again,
        // because a heartbeat may have arrived during the probe.
        let is_alive = matches!(answer, Ok(Ok(hello)) if hello.member == leader);
        !is_alive && silence() > max_silence
    }

    fn is_master_election_due(&self) -> bool {
        let (now_ms, brokers) = (self.now_ms(), self.brokers.lock());
        self.state_machine
            .read(|sets| brokers.is_election_due(sets, now_ms))
    }

    fn fsync_allowance(&self) -> Duration {
        self.log.sync_time().min(MAX_FSYNC_TIME) * FSYNCS_PER_ELECTION
    }

    /// Returns whether the election timer has expired.
    fn poll_election_timer(&self, raft: &Raft<Types>, jitter: Duration) -> bool {
        let metrics = raft.metrics().borrow().clone();
        let mut voters = metrics.membership_config.membership().voter_ids();
        let may_campaign =
            metrics.state != ServerState::Leader && voters.any(|id| id == self.raft_id);
        // The timer does not run on a leader or a non-voter. Nor does it run during a local log write, because the
        // leader's heartbeats queue behind that write.
        if !may_campaign || self.log.is_writing() {
            self.reset_election_timer();
        }
        let base_timeout = match metrics.current_leader {
            Some(_) => TIMEOUT_WITH_LEADER,
            None => TIMEOUT_WITHOUT_LEADER,
        };
        self.election_timer_start.lock().elapsed() > base_timeout + jitter + self.fsync_allowance()
    }

    /// Asks for the votes of the next term, and waits until a majority has stored its vote or all voters have answered.
    async fn request_advance_votes(&self, raft: &Raft<Types>) -> AdvanceVoteResult {
        let metrics = raft.metrics().borrow().clone();
        let last_log_id = self.log.read(super::log::Content::last);
        let request = VoteRequest::new(
            Vote::new(metrics.current_term + 1, self.raft_id),
            last_log_id,
        );
        let members = metrics.membership_config.membership();
        let mut calls = JoinSet::new();
        for id in members.voter_ids().filter(|id| *id != self.raft_id) {
            let server = members.get_node(&id).cloned().unwrap_or_default();
            let (peer, request) = (self.network.peer(id, &server), request.clone());
            calls.spawn(async move { peer.ask_vote(&request, MAX_FSYNC_TIME).await });
        }
        // The votes needed from other servers. This server's own vote completes the majority.
        let mut missing_votes = members.voter_ids().count() / 2;
        while missing_votes > 0
            && let Some(answer) = calls.join_next().await
        {
            match answer {
                Ok(Ok(answer)) if answer.last_log_id > last_log_id => {
                    return AdvanceVoteResult::OtherHasLongerLog;
                }
                Ok(Ok(answer)) if answer.vote_granted => missing_votes -= 1,
                _ => {}
            }
        }
        if missing_votes == 0 {
            AdvanceVoteResult::Majority
        } else {
            AdvanceVoteResult::NoMajority
        }
    }
}
