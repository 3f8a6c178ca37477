//! The failure detector for brokers with `quickFailover`. A master is *suspected* after a short gap in its heartbeats,
//! or when its connection closes, and is then replaced before the normal heartbeat timeout.
//!
//! A false suspicion cannot lead to two masters that both acknowledge sends. To acknowledge a send, the old master
//! needs the confirmation of every in-sync slave, and its successor stops confirming when it is elected. Each
//! confirmation also grants the master a *lease*: a time in which the slave will not take over. The old master stops
//! accepting sends before the lease ends, and the successor waits until it has ended.

use std::collections::BTreeMap;

use minimq_protocol::header::ReportMemberRequest;

use super::decide::{Decision, elect_successor};
use super::health::live_members;
use super::heartbeats::{Broker, Brokers};
use super::state::{BrokerSet, Sets};

/// How long a broker whose connection has closed may take to reconnect and send a heartbeat.
const RECONNECT_MS: i64 = 300;
/// If no heartbeat of any broker arrives for this long, this name server assumes that it was itself stalled or cut off.
pub(super) const MAX_HEARTBEAT_GAP_MS: i64 = 700;

#[derive(Clone, Copy, Debug)]
pub(super) struct FailoverWatch {
    allowed_silence_ms: i64,
    /// The connection on which the last heartbeat arrived.
    connection: u64,
    closed_ms: Option<i64>,
}

impl Brokers {
    /// Enables quick failover for the sender of `report`, a heartbeat that has just been recorded.
    pub fn watch(
        &mut self,
        report: &ReportMemberRequest<'_>,
        allowed_silence_ms: i64,
        connection: u64,
    ) {
        let set = self.sets.get_mut(report.broker_name);
        if let Some(broker) = set.and_then(|set| set.get_mut(&report.broker_id)) {
            broker.failover_watch = Some(FailoverWatch {
                allowed_silence_ms,
                connection,
                closed_ms: None,
            });
        }
    }

    /// Starts the reconnect timeout of each broker that sent its heartbeats on this connection.
    pub fn connection_closed(&mut self, connection: u64, now: i64) {
        let brokers = self.sets.values_mut().flat_map(BTreeMap::values_mut);
        for watch in brokers.filter_map(|broker| broker.failover_watch.as_mut()) {
            if watch.connection == connection {
                watch.closed_ms = Some(now);
            }
        }
    }

    /// Whether at least two members of the set use quick failover and are not suspected.
    pub(super) fn can_fail_over(&self, set: &str) -> bool {
        let members = self.sets.get(set).into_iter().flat_map(BTreeMap::values);
        members
            .filter(|broker| broker.failover_watch.is_some() && !self.is_suspected(broker))
            .count()
            > 1
    }

    pub(super) fn any_uses_quick_failover(&self) -> bool {
        self.sets
            .values()
            .flat_map(BTreeMap::values)
            .any(|broker| broker.failover_watch.is_some())
    }

    /// Whether a broker has been silent or disconnected for too long.
    ///
    /// If this name server is itself stalled or cut off, all brokers seem silent. So a broker's silence counts only
    /// while heartbeats of other brokers arrive, that is, from `awake_since_ms` to `last_report_ms`.
    pub(super) fn is_suspected(&self, broker: &Broker) -> bool {
        let counted_ms_since = |then: i64| self.last_report_ms - then.max(self.awake_since_ms);
        broker.failover_watch.is_some_and(|watch| {
            counted_ms_since(broker.heartbeat.at_ms) > watch.allowed_silence_ms
                || watch
                    .closed_ms
                    .is_some_and(|closed| counted_ms_since(closed) > RECONNECT_MS)
        })
    }

    pub(super) fn replace_master_early(
        &self,
        set: &BrokerSet,
        brokers: &BTreeMap<i64, Broker>,
        now: i64,
    ) -> Option<Decision> {
        self.replace_suspect(set, brokers, now)
            .or_else(|| self.replace_unhealthy_master(set, brokers, now))
    }

    pub(super) fn is_election_due(&self, sets: &Sets, now: i64) -> bool {
        sets.iter().any(|(name, set)| {
            let brokers = self.sets.get(name);
            brokers.is_some_and(|brokers| self.replace_master_early(set, brokers, now).is_some())
        })
    }

    /// Elects a successor if the master is suspected or has restarted. `None` if it is neither, or if the remaining
    /// members could not safely accept messages.
    fn replace_suspect(
        &self,
        set: &BrokerSet,
        brokers: &BTreeMap<i64, Broker>,
        now: i64,
    ) -> Option<Decision> {
        let master = brokers.get(&set.master?)?;
        // Replace a restarted master too. It could not resume sooner than a slave can take over, because a broker that
        // has just started waits out any lease that it may have granted before the restart.
        let has_restarted = master.failover_watch.is_some()
            && master.heartbeat.has_lost_role(set)
            && !master.heartbeat.leaving;
        if !has_restarted && !self.is_suspected(master) {
            return None;
        }
        let others: Vec<_> = live_members(set, brokers, now)
            .filter(|(id, broker)| Some(*id) != set.master && !self.is_suspected(broker))
            .collect();
        // The new master needs a slave to replicate to, normally a second member of the new in-sync set. A member
        // that is out of sync only because its disk is slow will do too. Such a member still replicates, and a master
        // with too few slaves takes it back into the in-sync set.
        let has_slow_slave =
            others.len() > 1 && others.iter().any(|(_, slave)| slave.health.is_slow(now));
        let heartbeats = others
            .iter()
            .map(|(id, slave)| (*id, &slave.heartbeat))
            .collect();
        let decision = elect_successor(set, &heartbeats, None);
        matches!(
            &decision,
            Decision::Elect { in_sync, may_lose_messages: false, .. } if in_sync.len() > 1 || has_slow_slave
        )
        .then_some(decision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::fixtures::{heartbeat_of, set_of_three};

    const ALLOWED_SILENCE_MS: i64 = 1500;

    /// Broker 0 is master. All three have reported at the time 0, each on the connection with its id.
    struct Scene {
        brokers: Brokers,
        set: BrokerSet,
    }

    impl Scene {
        fn new() -> Self {
            let mut scene = Self {
                brokers: Brokers::default(),
                set: set_of_three(),
            };
            scene.elects_after(&[0, 1, 2], 0..=0);
            scene
        }

        /// The brokers `ids` report every 100 ms during `times`. Returns whether the master is then to be replaced.
        fn elects_after(&mut self, ids: &[i64], times: std::ops::RangeInclusive<i64>) -> bool {
            for now in times.clone().step_by(100) {
                for &broker_id in ids {
                    let report = heartbeat_of(broker_id, 1);
                    self.brokers.hear(&report, None, now).unwrap();
                    self.brokers
                        .watch(&report, ALLOWED_SILENCE_MS, broker_id as u64);
                }
            }
            self.brokers
                .replace_suspect(&self.set, &self.brokers.sets["a"], *times.end())
                .is_some()
        }
    }

    #[test]
    fn a_silent_master_is_replaced_only_if_it_allows_that_and_two_others_remain() {
        assert!(!Scene::new().elects_after(&[1, 2], 0..=1500));
        assert!(Scene::new().elects_after(&[1, 2], 0..=1600));
        assert!(!Scene::new().elects_after(&[1], 0..=4000));
        let mut scene = Scene::new();
        scene
            .brokers
            .sets
            .get_mut("a")
            .unwrap()
            .get_mut(&0)
            .unwrap()
            .failover_watch = None;
        assert!(!scene.elects_after(&[1, 2], 0..=4000));
    }

    #[test]
    fn a_closed_connection_counts_unless_the_master_reports_again() {
        let mut scene = Scene::new();
        let (master_connection, now) = (0, 0);
        scene.brokers.connection_closed(master_connection, now);
        assert!(!scene.elects_after(&[1, 2], 0..=300));
        assert!(scene.elects_after(&[1, 2], 400..=400));
        assert!(!scene.elects_after(&[0], 400..=400));
    }

    #[test]
    fn a_name_server_discounts_its_own_stall() {
        // No heartbeat arrives between 0 and 3000 ms, so the master's silence counts from 3000 ms.
        assert!(!Scene::new().elects_after(&[1, 2], 3000..=4500));
        assert!(Scene::new().elects_after(&[1, 2], 3000..=4600));
    }
}
