//! Derives Raft commands from the brokers' heartbeats and from administrators' requests.
//!
//! Two views of the broker sets are compared. The argument `sets` is the state that Raft has committed. `self.sets` has
//! the latest heartbeat of each broker, as received by this name server.

use std::collections::BTreeMap;

use minimq_protocol::header::{ElectMemberRequest, RemoveMemberRequest};
use minimq_protocol::replication::epoch::next_generation;

use super::decide::{Decision, ElectionTimes, Heartbeat, NoMasterReason, decide, elect_first};
use super::heartbeats::{Broker, Brokers, RequestedMaster};
use super::state::{BrokerSet, Change, Command, Member, Sets};

/// An administrator's request for another master expires if the current master has not handed over within this time.
const HANDOVER_TIMEOUT_MS: i64 = 10_000;

impl Brokers {
    /// The commands that the Raft leader should propose now. Each set gets at most one kind of change, in this order of
    /// priority: new or changed members, a proposed in-sync set, a new master.
    ///
    /// `listening_since` is when this name server began to receive heartbeats. With `unclean`, a broker outside the
    /// in-sync set may be elected if no other can.
    pub fn news(
        &mut self,
        sets: &Sets,
        now: i64,
        listening_since: i64,
        unclean: bool,
    ) -> Vec<Command> {
        self.learn(sets, now);
        let empty_set = BrokerSet::default();
        let mut commands = Vec::new();
        for (name, brokers) in &self.sets {
            let set = sets.get(name).unwrap_or(&empty_set);
            let command = |change| Command {
                set: name.clone(),
                epoch: set.epoch,
                version: set.version,
                change,
            };
            let changes = self.member_changes(set, brokers, now, listening_since);
            if !changes.is_empty() {
                // An election waits for the next round, by which time these changes are committed.
                commands.extend(changes.into_iter().map(command));
                continue;
            }
            let heartbeats: BTreeMap<i64, &Heartbeat> = brokers
                .iter()
                .map(|(id, broker)| (*id, &broker.heartbeat))
                .collect();
            let times = self.election_times(name, now, listening_since);
            let decision = self.decide_master(name, set, brokers, &heartbeats, times, unclean);
            let no_master_reason = match decision {
                Decision::Elect {
                    master,
                    mut in_sync,
                    may_lose_messages,
                } => {
                    if may_lose_messages {
                        tracing::error!(
                            "broker {name} with brokerId={master} becomes master though it may lack acknowledged \
                             messages"
                        );
                    } else if in_sync.len() < brokers[&master].health.min_in_sync() {
                        // Fewer members are in sync than the new master requires, so the master acknowledges nothing
                        // until another member is in sync. The other members of the old in-sync set therefore still
                        // have every acknowledged message. Keep them in the in-sync set, so that they can be elected if
                        // the new master is lost too.
                        in_sync.extend(&set.in_sync);
                    }
                    let epoch = next_epoch(set, &heartbeats, may_lose_messages && unclean);
                    commands.push(command(Change::Elect {
                        epoch,
                        master,
                        in_sync,
                    }));
                    None
                }
                Decision::Wait => None,
                Decision::NoCandidate(why) => Some(why),
            };
            log_new_reason(&mut self.no_master_reasons, name, no_master_reason);
        }
        commands
    }

    /// The changes that add or update members. If there are none, the change of the in-sync set that the master
    /// proposes.
    fn member_changes(
        &self,
        set: &BrokerSet,
        brokers: &BTreeMap<i64, Broker>,
        now: i64,
        listening_since: i64,
    ) -> Vec<Change> {
        // Once warmed up, this name server has had time to hear from every live broker.
        let is_warmed_up = now - listening_since > self.heartbeat_timeout_ms;
        let mut alive = brokers.iter().filter(|(_, broker)| broker.is_alive(now));
        let mut changes: Vec<Change> = alive
            .clone()
            .filter_map(|(id, broker)| broker.membership_change(*id, set, is_warmed_up))
            .collect();
        if changes.is_empty() {
            changes.extend(alive.find_map(|(id, broker)| broker.in_sync_change(*id, set)));
        }
        changes
    }

    fn election_times(&self, name: &str, now: i64, listening_since: i64) -> ElectionTimes {
        ElectionTimes {
            now,
            listening_since,
            heartbeat_timeout: self.heartbeat_timeout_ms,
            elected_at: self
                .epochs
                .get(name)
                .map_or(now, |(_epoch, learned_at)| *learned_at),
        }
    }

    /// Decides whether the set gets a new master, and which. The regular election, in `decide`, waits for timeouts. An
    /// early election is possible if the master is unhealthy or suspected to be down, or if all members of a new set
    /// have reported. There is no early election if an administrator has named a master, because only `decide` honours
    /// that choice.
    fn decide_master(
        &self,
        name: &str,
        set: &BrokerSet,
        brokers: &BTreeMap<i64, Broker>,
        heartbeats: &BTreeMap<i64, &Heartbeat>,
        times: ElectionTimes,
        unclean: bool,
    ) -> Decision {
        let requested = self
            .requested_masters
            .get(name)
            .filter(|requested| times.now < requested.until_ms);
        let requested_id = requested.and_then(|requested| requested.id);
        let early = self
            .replace_master_early(set, brokers, times.now)
            .or_else(|| self.elect_first_master_if_all_present(set, brokers, times.now))
            .filter(|_| requested_id.is_none());
        early.unwrap_or_else(|| decide(set, heartbeats, times, (requested_id, unclean)))
    }

    /// Holds a set's first election as soon as all `set_size` members have reported. Without this shortcut, the first
    /// election waits for a timeout, in case a member with a longer log appears.
    fn elect_first_master_if_all_present(
        &self,
        set: &BrokerSet,
        brokers: &BTreeMap<i64, Broker>,
        now: i64,
    ) -> Option<Decision> {
        let size = self.set_size.filter(|_| set.epoch == 0)?;
        let is_member = |id: &i64, broker: &Broker| {
            set.members.get(id) == Some(&broker.member) && !broker.heartbeat.leaving
        };
        let alive = brokers
            .iter()
            .filter(|(id, broker)| broker.is_alive(now) && is_member(id, broker));
        let alive: BTreeMap<i64, &Heartbeat> =
            alive.map(|(id, broker)| (*id, &broker.heartbeat)).collect();
        (alive.len() >= size).then(|| elect_first(&alive))
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NotElected {
    #[error("no broker named {0} with enableControllerMode=true has reported to the name servers")]
    Unknown(String),
    #[error("the broker with brokerId={0} is master already")]
    IsMaster(i64),
    #[error(
        "the broker with brokerId={0} does not report to the name servers, or has brokerRole=SLAVE or a damaged \
         journal, or lacks the users of its set. If it has just handed over, try again in a few seconds"
    )]
    Unavailable(i64),
    #[error(
        "the broker with brokerId={0} lacks acknowledged messages: use --force to elect it nevertheless, and lose those"
    )]
    LacksMessages(i64),
    #[error(
        "no other broker has all acknowledged messages. `mqadmin broker elect HOST:PORT --force` elects one \
         nevertheless, and loses those that it lacks"
    )]
    NoCandidate,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NotRemoved {
    #[error("the name servers know no broker {0} with brokerId={1}")]
    Unknown(String, i64),
    #[error(
        "the broker with brokerId={0} at {1} is the master: elect another one first, with `mqadmin broker elect`"
    )]
    IsMaster(i64, String),
    #[error(
        "the broker with brokerId={0} at {1} still reports to the name servers: stop it, and wait 5 s"
    )]
    StillAlive(i64, String),
    #[error(
        "this name server has just started, and cannot tell yet which brokers run: try again in 5 s"
    )]
    JustStarted,
}

impl Brokers {
    /// Handles an administrator's request for another master. Normally returns `None`, and the election follows once
    /// the current master has handed over or is lost. Returns a command to commit at once if the request names a
    /// broker, and either has `force` or is for a set that has never had a master.
    pub(super) fn request_election(
        &mut self,
        sets: &Sets,
        request: &ElectMemberRequest<'_>,
        now: i64,
    ) -> Result<Option<Command>, NotElected> {
        let name = request.broker_name;
        let unknown = || NotElected::Unknown(name.to_owned());
        let set = sets.get(name).ok_or_else(unknown)?;
        let brokers = self.sets.get(name).ok_or_else(unknown)?;
        let is_eligible = |id: i64| {
            let broker = brokers.get(&id);
            broker.is_some_and(|broker| {
                broker.is_alive(now) && broker.heartbeat.electable && !broker.heartbeat.leaving
            })
        };
        let never_had_master = set.epoch == 0;
        let has_all_messages = |id: i64| {
            let is_intact = brokers
                .get(&id)
                .is_some_and(|broker| broker.heartbeat.intact);
            never_had_master || is_intact && set.in_sync.contains(&id)
        };
        let working_master = set.master.filter(|id| is_eligible(*id));
        match request.broker_id {
            Some(id) if working_master == Some(id) => return Err(NotElected::IsMaster(id)),
            Some(id) if !is_eligible(id) => return Err(NotElected::Unavailable(id)),
            Some(id) if !has_all_messages(id) && !request.force => {
                return Err(NotElected::LacksMessages(id));
            }
            Some(_) => {}
            None => {
                let mut others = set.in_sync.iter().filter(|id| set.master != Some(**id));
                if !others.any(|id| is_eligible(*id) && has_all_messages(*id)) {
                    return Err(NotElected::NoCandidate);
                }
            }
        }
        if let Some(master) = request
            .broker_id
            .filter(|_| request.force || never_had_master)
        {
            let others = set
                .in_sync
                .iter()
                .filter(|id| is_eligible(**id) && has_all_messages(**id));
            // If the new master lacks messages, it forms the in-sync set alone.
            let others = others.filter(|_| has_all_messages(master)).copied();
            let heartbeats = brokers.iter().map(|(id, broker)| (*id, &broker.heartbeat));
            return Ok(Some(Command {
                set: name.to_owned(),
                epoch: set.epoch,
                version: set.version,
                change: Change::Elect {
                    epoch: next_epoch(set, &heartbeats.collect(), request.force),
                    master,
                    in_sync: others.chain([master]).collect(),
                },
            }));
        }
        let requested = RequestedMaster {
            id: request.broker_id,
            // -1 matches no broker: there is no master that has to step down.
            replaces: (set.master.unwrap_or(-1), set.epoch),
            until_ms: now + HANDOVER_TIMEOUT_MS,
        };
        self.requested_masters.insert(name.to_owned(), requested);
        Ok(None)
    }

    /// Handles an administrator's request to remove a member. If the removed broker reports again, it joins as a new
    /// member.
    pub(super) fn removal_command(
        &self,
        sets: &Sets,
        request: &RemoveMemberRequest<'_>,
        now: i64,
    ) -> Result<Command, NotRemoved> {
        let (name, id) = (request.broker_name, request.broker_id);
        let unknown = || NotRemoved::Unknown(name.to_owned(), id);
        let set = sets
            .get(name)
            .filter(|set| set.has_member(id))
            .ok_or_else(unknown)?;
        let addr = set.members.get(&id).ok_or_else(unknown)?.addr.clone();
        if set.master == Some(id) {
            return Err(NotRemoved::IsMaster(id, addr));
        }
        if self.is_alive(name, id, now) {
            return Err(NotRemoved::StillAlive(id, addr));
        }
        // `now` counts from this name server's start, so a live broker may not have reported yet.
        if now <= self.heartbeat_timeout_ms {
            return Err(NotRemoved::JustStarted);
        }
        let member = Member::removed();
        Ok(Command {
            set: name.to_owned(),
            epoch: set.epoch,
            version: set.version,
            change: Change::Member { id, member },
        })
    }

    /// Records when this name server first saw each set's current epoch. Followers do so too, since any of them may
    /// become leader.
    pub fn learn(&mut self, sets: &Sets, now: i64) {
        for (name, set) in sets.iter() {
            let epoch_and_time = self
                .epochs
                .entry(name.to_owned())
                .or_insert((set.epoch, now));
            if epoch_and_time.0 != set.epoch {
                *epoch_and_time = (set.epoch, now);
            }
        }
    }
}

fn log_new_reason(
    logged: &mut BTreeMap<String, NoMasterReason>,
    name: &str,
    reason: Option<NoMasterReason>,
) {
    if logged.get(name).copied() != reason {
        match reason {
            Some(why) => {
                tracing::error!("broker set {name} has no master: {why}");
                logged.insert(name.to_owned(), why);
            }
            None => _ = logged.remove(name),
        }
    }
}

/// The next epoch: greater than any that a broker of the set has seen.
///
/// The epoch also tells the members whether they may discard confirmed messages that the new master lacks. Epochs are
/// divided into *generations* of equal size, and discarding is permitted only after a jump to a later generation. With
/// `accepts_loss`, the result is therefore the first epoch of the next generation.
fn next_epoch(set: &BrokerSet, heartbeats: &BTreeMap<i64, &Heartbeat>, accepts_loss: bool) -> i64 {
    let newest = heartbeats.values().map(|heartbeat| heartbeat.newest_epoch);
    let newest = newest.fold(set.epoch, i64::max);
    if accepts_loss {
        next_generation(newest)
    } else {
        newest.saturating_add(1)
    }
}

impl Broker {
    /// The change that adds or updates this broker as a member, if needed. The broker replaces a member with the same
    /// `brokerId` but another store id only if `is_warmed_up`, because the old member may still be running and needs
    /// time to send a heartbeat.
    fn membership_change(&self, id: i64, set: &BrokerSet, is_warmed_up: bool) -> Option<Change> {
        let known = set.members.get(&id);
        if known == Some(&self.member)
            || known.is_some_and(|known| known.store != self.member.store) && !is_warmed_up
        {
            return None;
        }
        let member = self.member.clone();
        Some(Change::Member { id, member })
    }

    /// The change to the in-sync set that this broker proposes. The broker must be the current master, and its proposal
    /// must be based on the current version.
    ///
    /// Non-members are dropped from the proposal. A change is returned even if the remaining ids equal the committed
    /// in-sync set, because the master cannot propose again until the version advances.
    fn in_sync_change(&self, id: i64, set: &BrokerSet) -> Option<Change> {
        let (version, proposed) = self.proposal.as_ref()?;
        let member = set.members.get(&id);
        let is_current = member.is_some_and(|member| member.store == self.member.store)
            && set.master == Some(id)
            && (self.heartbeat.epoch, *version) == (set.epoch, set.version);
        if !is_current || *proposed == set.in_sync {
            return None;
        }
        let mut in_sync = proposed.clone();
        in_sync.retain(|id| set.has_member(*id));
        in_sync.insert(id);
        Some(Change::InSync { in_sync })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use minimq_protocol::header::ReportMemberRequest;

    use super::super::decide::HEARTBEAT_TIMEOUT_MS;
    use super::*;

    /// Long after the start of the name server.
    const LATER: i64 = 60_000;

    /// The name servers and what they hear of the set `a`.
    #[derive(Default)]
    struct Scene {
        brokers: Brokers,
        sets: Sets,
        now: i64,
    }

    fn report(id: i64, epoch: i64) -> ReportMemberRequest<'static> {
        ReportMemberRequest {
            broker_name: "a",
            broker_id: id,
            store_id: ["s0", "s1", "s2"][usize::try_from(id).unwrap()],
            broker_addr: "127.0.0.1:10911",
            ha_server_addr: "127.0.0.1:10912",
            epoch,
            newest_epoch: epoch,
            intact: true,
            electable: true,
            ..ReportMemberRequest::default()
        }
    }

    /// A report in which the master, broker 0, proposes `in_sync`. The proposal is based on this `version` of the set.
    fn master(in_sync: &'static str, epoch: i64, version: i64) -> ReportMemberRequest<'static> {
        ReportMemberRequest {
            in_sync: Some(in_sync.into()),
            version: Some(version),
            ..report(0, epoch)
        }
    }

    impl Scene {
        /// Two brokers, of which 0 is the master.
        fn with_master() -> Self {
            let mut scene = Self {
                now: LATER,
                ..Self::default()
            };
            let set = scene.hear(&[report(0, 0), report(1, 0)]);
            assert_eq!((set.epoch, set.master), (1, Some(0)));
            scene
        }

        /// Receives reports and applies commands until the state is stable.
        fn hear(&mut self, reports: &[ReportMemberRequest<'_>]) -> BrokerSet {
            for report in reports {
                self.brokers.hear(report, None, self.now).unwrap();
            }
            let (listening_since, unclean) = (0, false);
            for _ in 0..5 {
                for command in self
                    .brokers
                    .news(&self.sets, self.now, listening_since, unclean)
                {
                    self.sets.apply(command).unwrap();
                }
            }
            assert_eq!(
                self.brokers
                    .news(&self.sets, self.now, listening_since, unclean),
                []
            );
            self.sets.get("a").cloned().unwrap_or_default()
        }
    }

    #[test]
    fn the_master_changes_the_in_sync_set_once_for_each_version() {
        let mut scene = Scene::with_master();
        let entered = scene.hear(&[master("0,1", 1, 1)]);
        assert_eq!((entered.in_sync.len(), entered.version), (2, 2));
        // Proposals that are based on the old version change nothing, whether they are repeated or new.
        assert_eq!(scene.hear(&[master("0,1", 1, 1)]), entered);
        assert_eq!(scene.hear(&[master("0", 1, 1)]), entered);
        let left = scene.hear(&[master("0", 1, 2)]);
        assert_eq!((left.in_sync.len(), left.version), (1, 3));
        // Broker 2 is no member yet, so it is left out. The version still advances, so the master can propose again.
        let unknown = scene.hear(&[master("0,2", 1, 3)]);
        assert_eq!((unknown.in_sync.len(), unknown.version), (1, 4));
    }

    #[test]
    fn a_lost_master_is_replaced_in_an_epoch_that_no_broker_has_heard_of() {
        let mut scene = Scene::with_master();
        scene.hear(&[master("0,1", 1, 1), report(1, 1)]);
        scene.now += HEARTBEAT_TIMEOUT_MS + 1;
        let other = ReportMemberRequest {
            newest_epoch: 17,
            ..report(1, 1)
        };
        let set = scene.hear(&[other]);
        assert_eq!((set.epoch, set.master), (18, Some(1)));
        assert_eq!(set.in_sync, BTreeSet::from([1]));
        // The old master is back, and its proposal changes nothing.
        assert_eq!(scene.hear(&[master("0,1", 1, 2), report(1, 18)]), set);
    }

    #[test]
    fn a_master_that_stops_is_replaced_at_once() {
        let mut scene = Scene::with_master();
        scene.hear(&[master("0,1", 1, 1), report(1, 1)]);
        let leaving = ReportMemberRequest {
            leaving: true,
            ..report(0, 1)
        };
        let set = scene.hear(&[leaving]);
        assert_eq!((set.epoch, set.master), (2, Some(1)));
        assert_eq!(set.in_sync, BTreeSet::from([1]));
    }

    #[test]
    fn an_administrator_replaces_a_master_that_hands_over_and_one_that_is_lost() {
        let ask = |scene: &mut Scene, broker_id, force| {
            let request = ElectMemberRequest {
                broker_name: "a",
                broker_id,
                force,
            };
            scene
                .brokers
                .request_election(&scene.sets, &request, scene.now)
        };
        let mut scene = Scene::with_master();
        assert_eq!(ask(&mut scene, None, false), Err(NotElected::NoCandidate));
        assert_eq!(
            ask(&mut scene, Some(0), false),
            Err(NotElected::IsMaster(0))
        );
        assert_eq!(
            ask(&mut scene, Some(1), false),
            Err(NotElected::LacksMessages(1))
        );
        assert_eq!(
            ask(&mut scene, Some(2), true),
            Err(NotElected::Unavailable(2))
        );
        let all = [master("0,1,2", 1, 1), report(1, 1), report(2, 1)];
        scene.hear(&all);
        scene.hear(&[master("0,1,2", 1, 2), report(1, 1), report(2, 1)]);
        assert_eq!(ask(&mut scene, Some(2), false), Ok(None));
        assert!(scene.brokers.should_step_down(&report(0, 1), scene.now));
        assert!(!scene.brokers.should_step_down(&report(1, 1), scene.now));
        let leaving = ReportMemberRequest {
            leaving: true,
            ..report(0, 1)
        };
        let set = scene.hear(&[leaving]);
        assert_eq!(
            (set.epoch, set.master),
            (2, Some(2)),
            "the requested broker wins, although the log of broker 1 is as long"
        );
        // A request that names no broker is accepted, because broker 1 is in sync.
        scene.hear(&[report(0, 2), report(1, 2)]);
        assert_eq!(ask(&mut scene, None, false), Ok(None));
        // Brokers 1 and 2 fall silent. Only broker 0 is left, which is no longer in sync.
        scene.now += HEARTBEAT_TIMEOUT_MS + 1;
        scene.hear(&[report(0, 2)]);
        assert_eq!(
            ask(&mut scene, Some(0), false),
            Err(NotElected::LacksMessages(0))
        );
        let command = ask(&mut scene, Some(0), true).unwrap().unwrap();
        scene.sets.apply(command).unwrap();
        let set = scene.sets.get("a").unwrap();
        assert_eq!((set.epoch, set.master), (next_generation(2), Some(0)));
    }

    #[test]
    fn a_master_that_cannot_write_hands_over_only_to_a_broker_that_can() {
        let mut scene = Scene::with_master();
        let hands_over_after_write_failure = |scene: &mut Scene, id, epoch| {
            let set = scene.hear(&[report(id, epoch)]);
            scene
                .brokers
                .record_write_failure(&report(id, epoch), &set, scene.now)
        };
        assert!(
            !hands_over_after_write_failure(&mut scene, 0, 1),
            "nobody else is in sync"
        );
        let longer = ReportMemberRequest {
            log_end: 9,
            ..report(1, 1)
        };
        scene.hear(&[master("0,1,2", 1, 1), report(2, 1)]);
        assert!(
            !hands_over_after_write_failure(&mut scene, 1, 1),
            "it is a slave"
        );
        assert!(hands_over_after_write_failure(&mut scene, 0, 1));
        let leaving = ReportMemberRequest {
            leaving: true,
            ..report(0, 1)
        };
        // Broker 1 has the longer log, but has failed to write too.
        assert_eq!(scene.hear(&[longer, leaving]).master, Some(2));
        // Broker 0 has restarted and looks healthy. But like broker 1, it is avoided until its penalty ends.
        let all = ReportMemberRequest {
            in_sync: Some("0,1,2".into()),
            version: Some(3),
            ..report(2, 2)
        };
        assert_eq!(scene.hear(&[report(0, 2), all]).in_sync.len(), 3);
        assert!(!hands_over_after_write_failure(&mut scene, 2, 2));
        scene.now += super::super::decide::WRITE_FAILURE_PENALTY_MS + 1;
        scene.hear(&[report(0, 2), report(2, 2)]);
        assert!(hands_over_after_write_failure(&mut scene, 2, 2));
    }

    #[test]
    fn a_silent_slave_is_removed_and_may_join_again() {
        let mut scene = Scene::with_master();
        scene.hear(&[master("0,1", 1, 1)]);
        let remove = |scene: &Scene, broker_id| {
            let request = RemoveMemberRequest {
                broker_name: "a",
                broker_id,
            };
            scene
                .brokers
                .removal_command(&scene.sets, &request, scene.now)
        };
        assert!(matches!(remove(&scene, 0), Err(NotRemoved::IsMaster(0, _))));
        assert!(matches!(
            remove(&scene, 1),
            Err(NotRemoved::StillAlive(1, _))
        ));
        scene.now += HEARTBEAT_TIMEOUT_MS + 1;
        let command = remove(&scene, 1).unwrap();
        // Earlier releases know this kind of change.
        assert!(matches!(command.change, Change::Member { .. }));
        scene.sets.apply(command).unwrap();
        let set = scene.hear(&[report(0, 1)]);
        assert_eq!((set.has_member(1), set.in_sync.len()), (false, 1));
        assert!(matches!(remove(&scene, 1), Err(NotRemoved::Unknown(..))));
        let set = scene.hear(&[report(1, 0)]);
        assert_eq!((set.has_member(1), set.in_sync.len()), (true, 1));
    }

    #[test]
    fn a_new_store_takes_the_place_of_one_that_had_time_to_report() {
        let mut scene = Scene::with_master();
        scene.now += HEARTBEAT_TIMEOUT_MS + 1;
        let new = ReportMemberRequest {
            store_id: "new",
            ..report(0, 0)
        };
        // A name server that has not yet listened for more than a timeout leaves the old store in place.
        let mut fresh = Brokers::default();
        fresh.hear(&new, None, scene.now).unwrap();
        let listening_since = scene.now - HEARTBEAT_TIMEOUT_MS;
        assert_eq!(
            fresh.news(&scene.sets, scene.now, listening_since, false),
            []
        );
        let set = scene.hear(&[new]);
        assert_eq!((set.master, set.members[&0].store.as_str()), (None, "new"));
    }
}
