//! Replaces a master with `quickFailover` as soon as it seems to be lost.
//!
//! A suspicion may be wrong. It only starts an election: the successor still waits for the end of the lease that it has granted, and the
//! old master confirms nothing without it.

use std::collections::BTreeMap;

use minimq_protocol::header::ReportMemberRequest;

use super::decide::{Decision, next};
use super::heard::{Broker, Brokers};
use super::sickness::living;
use super::state::{BrokerSet, Sets};

/// The time that a broker gets to connect again and report, ms.
const RECONNECT_MS: i64 = 300;
/// If no broker at all has reported for this long, this name server was stalled or cut off, ms.
pub(super) const MAX_REPORT_GAP_MS: i64 = 700;

/// When a broker with `quickFailover` is suspected.
#[derive(Clone, Copy, Debug)]
pub(super) struct Watch {
    allowed_silence_ms: i64,
    /// Of its last report.
    connection: u64,
    closed_ms: Option<i64>,
}

impl Brokers {
    /// The sender of the report just heard allows a quick failover.
    pub fn watch(
        &mut self,
        report: &ReportMemberRequest<'_>,
        allowed_silence_ms: i64,
        connection: u64,
    ) {
        let set = self.sets.get_mut(report.broker_name);
        if let Some(broker) = set.and_then(|set| set.get_mut(&report.broker_id)) {
            broker.watch = Some(Watch {
                allowed_silence_ms,
                connection,
                closed_ms: None,
            });
        }
    }

    /// A connection has ended, on which a broker may have reported.
    pub fn connection_closed(&mut self, connection: u64, now: i64) {
        let brokers = self.sets.values_mut().flat_map(BTreeMap::values_mut);
        for watch in brokers.filter_map(|broker| broker.watch.as_mut()) {
            if watch.connection == connection {
                watch.closed_ms = Some(now);
            }
        }
    }

    /// Whether enough members report for a quick failover.
    pub(super) fn can_fail_over(&self, set: &str) -> bool {
        let members = self.sets.get(set).into_iter().flat_map(BTreeMap::values);
        members
            .filter(|broker| broker.watch.is_some() && !self.is_suspected(broker))
            .count()
            > 1
    }

    pub(super) fn watches_any(&self) -> bool {
        self.sets
            .values()
            .flat_map(BTreeMap::values)
            .any(|broker| broker.watch.is_some())
    }

    /// Only the time counts in which this name server has heard other brokers.
    pub(super) fn is_suspected(&self, broker: &Broker) -> bool {
        let passed_since = |then: i64| self.last_report_ms - then.max(self.awake_since_ms);
        broker.watch.is_some_and(|watch| {
            passed_since(broker.heard.at_ms) > watch.allowed_silence_ms
                || watch
                    .closed_ms
                    .is_some_and(|closed| passed_since(closed) > RECONNECT_MS)
        })
    }

    /// An election before the master's time of silence is over.
    pub(super) fn replace_master_early(
        &self,
        set: &BrokerSet,
        brokers: &BTreeMap<i64, Broker>,
        now: i64,
    ) -> Option<Decision> {
        self.replace_suspect(set, brokers, now)
            .or_else(|| self.replace_sick_master(set, brokers, now))
    }

    /// Whether any set waits for such an election.
    pub(super) fn is_election_due(&self, sets: &Sets, now: i64) -> bool {
        sets.iter().any(|(name, set)| {
            let brokers = self.sets.get(name);
            brokers.is_some_and(|brokers| self.replace_master_early(set, brokers, now).is_some())
        })
    }

    /// An election without the present master. `None` unless the others could take messages without it.
    fn replace_suspect(
        &self,
        set: &BrokerSet,
        brokers: &BTreeMap<i64, Broker>,
        now: i64,
    ) -> Option<Decision> {
        let master = brokers.get(&set.master?)?;
        // A broker that has just started would wait for the long lease.
        let has_restarted =
            master.watch.is_some() && master.heard.has_lost_role(set) && !master.heard.leaving;
        if !has_restarted && !self.is_suspected(master) {
            return None;
        }
        let others: Vec<_> = living(set, brokers, now)
            .filter(|(id, broker)| Some(*id) != set.master && !self.is_suspected(broker))
            .collect();
        // A slave that is out for its slow disk keeps copying, and is in sync as soon as it is needed.
        let has_spare =
            others.len() > 1 && others.iter().any(|(_, slave)| slave.condition.is_slow(now));
        let others = others
            .iter()
            .map(|(id, slave)| (*id, &slave.heard))
            .collect();
        let decision = next(set, &others, None);
        matches!(&decision, Decision::Elect { in_sync, may_lose: false, .. } if in_sync.len() > 1 || has_spare)
            .then_some(decision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::fixtures::{report_of, set_of_three};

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

        /// These brokers report every 100 ms.
        fn elects_after(&mut self, ids: &[i64], times: std::ops::RangeInclusive<i64>) -> bool {
            for now in times.clone().step_by(100) {
                for &broker_id in ids {
                    let report = report_of(broker_id, 1);
                    self.brokers.hear(&report, None, now).unwrap();
                    self.brokers.watch(&report, 1500, broker_id as u64);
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
            .watch = None;
        assert!(!scene.elects_after(&[1, 2], 0..=4000));
    }

    #[test]
    fn a_closed_connection_counts_unless_the_master_reports_again() {
        let mut scene = Scene::new();
        scene.brokers.connection_closed(0, 0);
        assert!(!scene.elects_after(&[1, 2], 0..=300));
        assert!(scene.elects_after(&[1, 2], 400..=400));
        assert!(!scene.elects_after(&[0], 400..=400));
    }

    #[test]
    fn a_name_server_discounts_its_own_stall() {
        assert!(!Scene::new().elects_after(&[1, 2], 3000..=4500));
        assert!(Scene::new().elects_after(&[1, 2], 3000..=4600));
    }
}
