//! Reports a problem for each broker set that has disappeared from a topic's route. The set's queues disappear with it,
//! so no request fails, and nothing else would show that the set's messages are unreachable.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_protocol::body::ClusterInfo;
use parking_lot::Mutex;

use super::health::{Health, HealthIndicator};
use super::status::ConsumerPart;
use crate::error::Error;
use crate::routes::route::Route;

enum Presence {
    InRoute,
    Absent(HealthIndicator),
}

/// The sets that one topic has had in its route, by name.
#[derive(Default)]
pub(super) struct TopicBrokerSets(Mutex<BTreeMap<String, Presence>>);

impl TopicBrokerSets {
    /// Reports the sets that have left the route. Call this before the consumer releases their queues, so that it does
    /// not briefly appear healthy.
    pub(super) fn record_route(&self, topic: &str, route: &Route, health: &Arc<Health>) {
        let sets_in_route =
            Vec::from_iter(route.data.broker_datas.iter().map(|set| &set.broker_name));
        let mut sets = self.0.lock();
        for (set, presence) in sets.iter_mut() {
            if matches!(presence, Presence::InRoute) && !sets_in_route.contains(&set) {
                let affected_part = ConsumerPart::Broker {
                    topic: topic.to_owned(),
                    broker_name: set.clone(),
                };
                *presence = Presence::Absent(
                    health.report_group_problem(affected_part, &Error::broker_not_found(set)),
                );
            }
        }
        sets.extend(
            sets_in_route
                .into_iter()
                .map(|set| (set.clone(), Presence::InRoute)),
        );
    }

    pub(super) fn has_absent_set(&self) -> bool {
        self.0
            .lock()
            .values()
            .any(|presence| matches!(presence, Presence::Absent(_)))
    }

    /// Keeps reporting an absent set if the name servers also consider it down. Forgets the other absent sets, which
    /// have only stopped hosting the topic, or have left the cluster permanently.
    pub(super) fn reconcile_with(&self, cluster: &ClusterInfo) {
        // A set is down if a cluster still lists its name, but none of its brokers has a registered address.
        let is_down = |set: &String| {
            !cluster.broker_addr_table.contains_key(set)
                && cluster
                    .cluster_addr_table
                    .values()
                    .any(|sets| sets.contains(set))
        };
        self.0.lock().retain(|set, presence| match presence {
            Presence::InRoute => true,
            Presence::Absent(indicator) if is_down(set) => {
                indicator.report_failure(&Error::broker_not_found(set));
                true
            }
            Presence::Absent(_) => false,
        });
    }
}
