//! Chooses the master of a broker set, as a pure function of the committed state and the brokers' heartbeats. The maps
//! are keyed by `brokerId`.
//!
//! When the master is lost, its successor is the first live and electable broker in this list:
//!
//! 1. The administrator's choice, if it is in sync and intact.
//! 2. The in-sync broker with the most complete intact log, preferably one without recent failures.
//! 3. If all in-sync brokers are alive but none is intact, the broker with the most complete log.
//! 4. With `enableElectUncleanMaster`, the broker with the most complete log in any case.
//!
//! Cases 3 and 4 are unclean elections: they may lose acknowledged messages. The most complete log is the one with the
//! highest `(log_epoch, log_end)`.

use std::collections::{BTreeMap, BTreeSet};

use super::state::BrokerSet;

/// A broker counts as lost once it has been silent for longer than this. RocketMQ 5.x waits twice as long
/// (`controllerHeartBeatTimeoutMills`).
pub(crate) const HEARTBEAT_TIMEOUT_MS: i64 = 5_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Heartbeat {
    /// Time of arrival, on this name server's clock.
    pub(super) at_ms: i64,
    /// The broker's store id.
    pub(super) store: String,
    /// The epoch in which the broker is master or slave; 0 after a start, until it has a role.
    pub(super) epoch: i64,
    /// The newest epoch that the broker's store has recorded.
    pub(super) newest_epoch: i64,
    /// The last epoch that its log has reached.
    pub(super) log_epoch: i64,
    pub(super) log_end: i64,
    pub(super) intact: bool,
    /// Whether the broker says that it may become master.
    pub(super) electable: bool,
    /// Whether the broker is stopping, or declines to be master for now.
    pub(super) leaving: bool,
    pub(super) last_write_failure_ms: Option<i64>,
}

/// For this long after reporting that it cannot write, a broker is avoided as master. A master that cannot write hands
/// over and restarts, and then looks healthy until its next write fails. Without the penalty, brokers that cannot write
/// would keep passing the role around.
pub(super) const WRITE_FAILURE_PENALTY_MS: i64 = 30_000;

impl Heartbeat {
    /// Whether the sender, which is the master of `set`, has restarted or stepped down. It then has no role (epoch 0),
    /// although its store has seen the current epoch.
    pub(super) fn has_lost_role(&self, set: &BrokerSet) -> bool {
        self.epoch == 0 && self.newest_epoch >= set.epoch
    }

    pub(super) fn can_write(&self) -> bool {
        self.last_write_failure_ms
            .is_none_or(|then| self.at_ms - then > WRITE_FAILURE_PENALTY_MS)
    }
}

/// Times on the clock of this name server, ms.
#[derive(Clone, Copy, Debug)]
pub(super) struct ElectionTimes {
    pub(super) now: i64,
    /// When this name server began to receive heartbeats.
    pub(super) listening_since: i64,
    pub(super) elected_at: i64,
    pub(super) heartbeat_timeout: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// No change: the master stays, or other brokers still have time to report.
    Wait,
    Elect {
        master: i64,
        in_sync: BTreeSet<i64>,
        /// Whether acknowledged messages may be lost, which is logged as an error.
        may_lose_messages: bool,
    },
    /// There is no master until an administrator elects one, or a broker returns.
    NoCandidate(NoMasterReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoMasterReason {
    #[error("the first master of a broker set is the broker with brokerId=0, which is not there")]
    BrokerZeroMissing,
    #[error(
        "the broker with brokerId={0} has more messages than the one with brokerId=0; elect one with `mqadmin broker \
         elect`"
    )]
    LongerLog(i64),
    #[error(
        "no broker is there that has all acknowledged messages and may become master. Start one of the last in-sync \
         set, or elect another with `mqadmin broker elect`, and lose what only those have"
    )]
    NoInSyncCandidate,
}

/// `preferred` is the broker that an administrator has asked for, and `allows_unclean` is `enableElectUncleanMaster`.
pub(super) fn decide(
    set: &BrokerSet,
    heartbeats: &BTreeMap<i64, &Heartbeat>,
    times: ElectionTimes,
    (preferred, allows_unclean): (Option<i64>, bool),
) -> Decision {
    // Ignore a heartbeat from a store other than the one recorded for that `brokerId`.
    let is_member = |id: &i64, heartbeat: &Heartbeat| {
        let member = set.members.get(id);
        member.is_some_and(|member| member.store == heartbeat.store)
    };
    let known = heartbeats
        .iter()
        .filter(|(id, heartbeat)| is_member(id, heartbeat));
    let known: BTreeMap<i64, &Heartbeat> = known.map(|(id, heartbeat)| (*id, *heartbeat)).collect();
    let mut alive = known.clone();
    alive.retain(|_, heartbeat| {
        times.now - heartbeat.at_ms <= times.heartbeat_timeout && !heartbeat.leaving
    });
    // A broker's silence means nothing until this name server has listened for a full timeout.
    let is_warmed_up = times.now - times.listening_since > times.heartbeat_timeout;
    if set.epoch == 0 {
        return if is_warmed_up {
            elect_first(&alive)
        } else {
            Decision::Wait
        };
    }
    // Keep a master that is alive and reports the current epoch. Replace one at once if it is leaving or has lost its
    // role. Otherwise wait until a full timeout has passed since the election, because a new master needs time to
    // assume its role.
    let mut stuck_master = None;
    if let Some(master) = set.master {
        let is_current = alive
            .get(&master)
            .is_some_and(|heartbeat| heartbeat.epoch == set.epoch);
        let gives_up = known
            .get(&master)
            .is_some_and(|heartbeat| heartbeat.leaving || heartbeat.has_lost_role(set));
        let has_timed_out = is_warmed_up && times.now - times.elected_at > times.heartbeat_timeout;
        if is_current || !(gives_up || has_timed_out) {
            return Decision::Wait;
        }
        // A live master that has not assumed its role may have a failing disk. It is re-elected only as a last resort.
        stuck_master = (!gives_up && alive.contains_key(&master)).then_some(master);
    } else if !is_warmed_up {
        return Decision::Wait;
    }
    if let Some(preferred) = preferred {
        let heartbeat = alive.get(&preferred);
        if heartbeat.is_some_and(|heartbeat| heartbeat.intact && heartbeat.electable)
            && set.in_sync.contains(&preferred)
        {
            let intact_in_sync = alive
                .iter()
                .filter(|(id, heartbeat)| heartbeat.intact && set.in_sync.contains(id));
            return Decision::Elect {
                master: preferred,
                in_sync: intact_in_sync.map(|(id, _)| *id).collect(),
                may_lose_messages: false,
            };
        }
    }
    match elect_successor(set, &alive, stuck_master) {
        Decision::NoCandidate(_) if allows_unclean && !alive.is_empty() => {
            let all: Vec<_> = alive.into_iter().collect();
            best_candidate(set, &all, stuck_master).map_or(
                Decision::NoCandidate(NoMasterReason::NoInSyncCandidate),
                elect_unclean,
            )
        }
        decision => decision,
    }
}

pub(super) fn elect_first(alive: &BTreeMap<i64, &Heartbeat>) -> Decision {
    let Some(broker_zero) = alive.get(&0).filter(|heartbeat| heartbeat.electable) else {
        return Decision::NoCandidate(NoMasterReason::BrokerZeroMissing);
    };
    match alive
        .iter()
        .find(|(_, heartbeat)| log_position(heartbeat) > log_position(broker_zero))
    {
        Some((id, _)) => Decision::NoCandidate(NoMasterReason::LongerLog(*id)),
        None => Decision::Elect {
            master: 0,
            in_sync: BTreeSet::from([0]),
            may_lose_messages: false,
        },
    }
}

/// Elects the successor of a master among the live in-sync brokers with intact logs. Avoids brokers with recent write
/// failures, and `stuck_master`, which did not assume its role.
pub(super) fn elect_successor(
    set: &BrokerSet,
    alive: &BTreeMap<i64, &Heartbeat>,
    stuck_master: Option<i64>,
) -> Decision {
    let in_sync: Vec<(i64, &Heartbeat)> = set
        .in_sync
        .iter()
        .filter_map(|id| Some((*id, *alive.get(id)?)))
        .collect();
    let intact = in_sync
        .iter()
        .copied()
        .filter(|(_, heartbeat)| heartbeat.intact);
    let intact: Vec<_> = intact.collect();
    let writable = intact.iter().copied();
    let writable =
        writable.filter(|(id, heartbeat)| heartbeat.can_write() && stuck_master != Some(*id));
    let writable: Vec<_> = writable.collect();
    match best_candidate(set, &writable, stuck_master)
        .or_else(|| best_candidate(set, &intact, stuck_master))
    {
        Some(master) => Decision::Elect {
            master,
            in_sync: intact.iter().map(|(id, _)| *id).collect(),
            may_lose_messages: false,
        },
        // All in-sync brokers are back, but none is intact, as after a power cut at all of them. Waiting cannot help,
        // so elect the broker with the most complete log.
        None if intact.is_empty() && in_sync.len() == set.in_sync.len() => {
            let Some(best_in_sync) = best_candidate(set, &in_sync, stuck_master) else {
                return Decision::NoCandidate(NoMasterReason::NoInSyncCandidate);
            };
            // A broker that has left the in-sync set, for example by handing over, may still have messages that the
            // in-sync brokers have lost.
            let has_longer_log = |(id, heartbeat): &(i64, &Heartbeat)| {
                !set.in_sync.contains(id)
                    && heartbeat.log_epoch <= set.epoch
                    && log_position(heartbeat) > log_position(alive[&best_in_sync])
            };
            let others = alive.iter().map(|(id, heartbeat)| (*id, *heartbeat));
            let others: Vec<_> = others.filter(has_longer_log).collect();
            elect_unclean(best_candidate(set, &others, stuck_master).unwrap_or(best_in_sync))
        }
        None => Decision::NoCandidate(NoMasterReason::NoInSyncCandidate),
    }
}

fn elect_unclean(master: i64) -> Decision {
    Decision::Elect {
        master,
        in_sync: BTreeSet::from([master]),
        may_lose_messages: true,
    }
}

/// The electable broker with the most complete log. `stuck_master` is chosen only if there is no other.
fn best_candidate(
    set: &BrokerSet,
    candidates: &[(i64, &Heartbeat)],
    stuck_master: Option<i64>,
) -> Option<i64> {
    // On a tie, avoid the old master, which may be about to stop, and then prefer the lowest id.
    let key = |(id, heartbeat): &&(i64, &Heartbeat)| {
        let is_not_old_master = set.master != Some(*id);
        (
            stuck_master != Some(*id),
            log_position(heartbeat),
            is_not_old_master,
            -id,
        )
    };
    let electable = candidates
        .iter()
        .filter(|(_, heartbeat)| heartbeat.electable);
    electable.max_by_key(key).map(|(id, _)| *id)
}

fn log_position(heartbeat: &Heartbeat) -> (i64, i64) {
    (heartbeat.log_epoch, heartbeat.log_end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::state::Member;
    use super::*;

    /// Long after start and election.
    const LATER: ElectionTimes = ElectionTimes {
        now: 60_000,
        listening_since: 0,
        elected_at: 1_000,
        heartbeat_timeout: HEARTBEAT_TIMEOUT_MS,
    };

    fn heartbeat(log_end: i64) -> Heartbeat {
        Heartbeat {
            at_ms: LATER.now - 900,
            store: "s".into(),
            epoch: 7,
            newest_epoch: 7,
            log_epoch: 7,
            log_end,
            intact: true,
            electable: true,
            leaving: false,
            last_write_failure_ms: None,
        }
    }

    /// A set of brokers 0 to 3 in epoch 7, whose master is broker 0.
    fn set(in_sync: &[i64]) -> BrokerSet {
        let member = Member {
            store: "s".into(),
            ..Member::default()
        };
        BrokerSet {
            epoch: 7,
            master: Some(0),
            version: 9,
            in_sync: in_sync.iter().copied().collect(),
            members: (0..4).map(|id| (id, member.clone())).collect(),
        }
    }

    fn ask(set: &BrokerSet, all: &BTreeMap<i64, Heartbeat>, times: ElectionTimes) -> Decision {
        let all = all.iter().map(|(id, heartbeat)| (*id, heartbeat)).collect();
        decide(set, &all, times, (None, false))
    }

    fn elect(master: i64, in_sync: &[i64]) -> Decision {
        Decision::Elect {
            master,
            in_sync: in_sync.iter().copied().collect(),
            may_lose_messages: false,
        }
    }

    #[test]
    fn the_first_master_is_broker_0_unless_another_has_more() {
        let new = BrokerSet {
            epoch: 0,
            master: None,
            ..set(&[])
        };
        let mut all = BTreeMap::from([(1, heartbeat(10))]);
        let nobody = Decision::NoCandidate(NoMasterReason::BrokerZeroMissing);
        assert_eq!(ask(&new, &all, LATER), nobody);
        all.insert(0, heartbeat(10));
        assert_eq!(ask(&new, &all, LATER), elect(0, &[0]));
        let early = ElectionTimes {
            listening_since: LATER.now - HEARTBEAT_TIMEOUT_MS,
            ..LATER
        };
        assert_eq!(ask(&new, &all, early), Decision::Wait);
        all.insert(2, heartbeat(11));
        let nobody = Decision::NoCandidate(NoMasterReason::LongerLog(2));
        assert_eq!(ask(&new, &all, LATER), nobody);
    }

    #[test]
    fn a_silent_master_is_replaced_after_its_time_and_one_that_started_again_at_once() {
        let mut all = BTreeMap::from([(1, heartbeat(10)), (2, heartbeat(12)), (3, heartbeat(99))]);
        let set = set(&[0, 1, 2]);
        assert_eq!(ask(&set, &all, LATER), elect(2, &[1, 2]));
        let just_elected = ElectionTimes {
            elected_at: LATER.now - HEARTBEAT_TIMEOUT_MS,
            ..LATER
        };
        assert_eq!(ask(&set, &all, just_elected), Decision::Wait);
        let mut restarted = heartbeat(12);
        restarted.epoch = 0;
        all.insert(0, restarted);
        // The old master may be about to stop, so broker 2, which has as many messages, takes over.
        assert_eq!(ask(&set, &all, just_elected), elect(2, &[0, 1, 2]));
        all.insert(0, heartbeat(5));
        assert_eq!(ask(&set, &all, LATER), Decision::Wait);
    }

    #[test]
    fn a_master_that_does_not_take_its_place_is_passed_over_if_another_can() {
        let stuck = Heartbeat {
            epoch: 6,
            newest_epoch: 6,
            ..heartbeat(99)
        };
        let mut all = BTreeMap::from([(0, stuck), (1, heartbeat(10))]);
        assert_eq!(ask(&set(&[0, 1]), &all, LATER), elect(1, &[0, 1]));
        all.remove(&1);
        assert_eq!(ask(&set(&[0, 1]), &all, LATER), elect(0, &[0]));
    }

    #[test]
    fn brokers_that_lost_their_page_cache_are_elected_only_if_all_are_there() {
        let lost = |log_end| Heartbeat {
            intact: false,
            ..heartbeat(log_end)
        };
        let mut all = BTreeMap::from([(1, lost(10)), (2, lost(12))]);
        let nobody = Decision::NoCandidate(NoMasterReason::NoInSyncCandidate);
        assert_eq!(ask(&set(&[0, 1, 2]), &all, LATER), nobody);
        let unclean_election = Decision::Elect {
            master: 2,
            in_sync: BTreeSet::from([2]),
            may_lose_messages: true,
        };
        assert_eq!(ask(&set(&[1, 2]), &all, LATER), unclean_election);
        all.insert(1, heartbeat(1));
        assert_eq!(ask(&set(&[0, 1, 2]), &all, LATER), elect(1, &[1]));
    }

    #[test]
    fn when_all_in_sync_lost_their_page_cache_a_broker_with_more_is_elected() {
        let lost = Heartbeat {
            intact: false,
            ..heartbeat(10)
        };
        let mut all = BTreeMap::from([(1, lost), (2, heartbeat(10))]);
        assert_eq!(ask(&set(&[1]), &all, LATER), elect_unclean(1));
        all.insert(2, heartbeat(11));
        assert_eq!(ask(&set(&[1]), &all, LATER), elect_unclean(2));
    }

    #[test]
    fn an_unelectable_broker_never_becomes_master_but_stays_in_sync() {
        let slave = Heartbeat {
            electable: false,
            ..heartbeat(12)
        };
        let mut all = BTreeMap::from([(1, heartbeat(10)), (2, slave.clone())]);
        assert_eq!(ask(&set(&[0, 1, 2]), &all, LATER), elect(1, &[1, 2]));
        all.remove(&1);
        let nobody = Decision::NoCandidate(NoMasterReason::NoInSyncCandidate);
        assert_eq!(ask(&set(&[0, 1, 2]), &all, LATER), nobody);
    }

    #[test]
    fn with_unclean_elections_any_broker_takes_over_before_there_is_none() {
        let (set, heartbeat) = (set(&[0]), heartbeat(10));
        let all = BTreeMap::from([(1, &heartbeat)]);
        assert_eq!(
            decide(&set, &all, LATER, (None, false)),
            Decision::NoCandidate(NoMasterReason::NoInSyncCandidate)
        );
        assert_eq!(decide(&set, &all, LATER, (None, true)), elect_unclean(1));
    }

    fn any_heartbeat() -> impl Strategy<Value = Heartbeat> {
        let numbers = (0..12_000_i64, 5..9_i64, 5..9_i64, 0..4_i64);
        (numbers, any::<[bool; 2]>(), 0..8_u8).prop_map(
            |(numbers, [has_restarted, intact], one_of_eight)| {
                let (age_ms, epoch, log_epoch, log_end) = numbers;
                Heartbeat {
                    at_ms: LATER.now - age_ms,
                    store: if age_ms % 7 == 0 { "other" } else { "s" }.into(),
                    epoch: if has_restarted { 0 } else { epoch },
                    newest_epoch: epoch,
                    log_epoch,
                    log_end,
                    intact,
                    electable: true,
                    leaving: one_of_eight == 0,
                    last_write_failure_ms: None,
                }
            },
        )
    }

    proptest! {
        #[test]
        fn the_elected_broker_is_alive_and_has_all_messages(
            all in prop::collection::btree_map(0..5_i64, any_heartbeat(), 0..5),
            in_sync in prop::collection::btree_set(0..4_i64, 1..4),
            master in prop::option::of(0..4_i64),
            listening_since in 0..60_000_i64,
            elected_at in 0..60_000_i64,
        ) {
            let mut set = set(&in_sync.iter().copied().collect::<Vec<_>>());
            set.master = master.filter(|master| in_sync.contains(master));
            let times = ElectionTimes { listening_since, elected_at, ..LATER };
            let is_alive = |id: &i64| all.get(id).is_some_and(|heartbeat| {
                heartbeat.store == "s" && !heartbeat.leaving && LATER.now - heartbeat.at_ms <= HEARTBEAT_TIMEOUT_MS
            });
            let alive: Vec<i64> = in_sync.iter().copied().filter(is_alive).collect();
            let is_any_intact = alive.iter().any(|id| all[id].intact);
            match ask(&set, &all, times) {
                Decision::Elect { master, in_sync: new_in_sync, may_lose_messages } => {
                    prop_assert!(new_in_sync.contains(&master) && new_in_sync.iter().all(is_alive));
                    prop_assert!(may_lose_messages || new_in_sync.is_subset(&in_sync));
                    prop_assert_eq!(may_lose_messages, !is_any_intact);
                    prop_assert!(!may_lose_messages || alive.len() == in_sync.len());
                    // A master that did not assume its role is passed over, however long its log is.
                    let has_longer_log = |id: &i64| {
                        set.master != Some(*id) && log_position(&all[id]) > log_position(&all[&master])
                    };
                    let is_better = |id: &i64| has_longer_log(id) && (all[id].intact || may_lose_messages);
                    prop_assert!(!alive.iter().any(is_better));
                    let old = set.master.filter(is_alive);
                    prop_assert!(old.is_none_or(|old| all[&old].epoch != set.epoch), "a healthy master was replaced");
                }
                Decision::NoCandidate(_) => prop_assert!(!is_any_intact && alive.len() < in_sync.len()),
                Decision::Wait => {
                    let healthy = set.master.is_some_and(|old| is_alive(&old) && all[&old].epoch == set.epoch);
                    let early = LATER.now - listening_since.max(elected_at) <= HEARTBEAT_TIMEOUT_MS;
                    prop_assert!(healthy || early);
                }
            }
        }
    }
}
