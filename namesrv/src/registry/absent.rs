//! Remembers the absent sets. Such a set leaves the routes at once, but admin tools must still learn of it. Otherwise a
//! cluster-wide command would skip a stopped set and report success. Producers must learn of its queues, or they would
//! move keys to other queues.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_protocol::body::{ClusterInfo, QueueData};
use parking_lot::Mutex;

/// (cluster name, broker set name).
type SetName = (Arc<str>, Arc<str>);

/// A set's queues, by topic.
type QueuesByTopic = BTreeMap<Box<str>, QueueData>;

#[derive(Debug)]
struct AbsentSet {
    /// Since when the set counts as absent. `None` until the next call of `expire`, because `add` is not given the
    /// time.
    since_ms: Option<i64>,
    queues: QueuesByTopic,
}

#[derive(Debug, Default)]
pub(super) struct AbsentSets(Mutex<BTreeMap<SetName, AbsentSet>>);

impl AbsentSets {
    /// Resets the time of a set that is listed already. Ignores a new set if `limit` sets are listed.
    pub(super) fn add(&self, set: SetName, queues: QueuesByTopic, limit: usize) {
        let mut sets = self.0.lock();
        // Only a master registers queues, so a set of which only a slave had returned keeps the earlier ones.
        let queues = match sets.remove(&set) {
            Some(earlier) if queues.is_empty() => earlier.queues,
            _ => queues,
        };
        if sets.len() < limit {
            let since_ms = None;
            sets.insert(set, AbsentSet { since_ms, queues });
        }
    }

    pub(super) fn expire(&self, now_ms: i64, retention_ms: i64) {
        self.0
            .lock()
            .retain(|_, set| now_ms - *set.since_ms.get_or_insert(now_ms) < retention_ms);
    }

    pub(super) fn queues_of(&self, topic: &str) -> Vec<QueueData> {
        let sets = self.0.lock();
        Vec::from_iter(
            sets.values()
                .filter_map(|set| set.queues.get(topic).cloned()),
        )
    }

    /// At the sets of `cluster`, or at all.
    pub(super) fn forget_topic(&self, topic: &str, cluster: Option<&str>) {
        for ((set_cluster, _), set) in self.0.lock().iter_mut() {
            if cluster.is_none_or(|cluster| cluster == &**set_cluster) {
                set.queues.remove(topic);
            }
        }
    }

    /// Lists each absent set under its cluster in `info`, without addresses. Skips sets that have registered again.
    pub(super) fn add_to_cluster_info(&self, info: &mut ClusterInfo) {
        for (cluster, name) in self.0.lock().keys() {
            if !info.broker_addr_table.contains_key(&**name) {
                let names = info
                    .cluster_addr_table
                    .entry(cluster.to_string())
                    .or_default();
                names.push(name.to_string());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_number_of_sets_is_remembered_for_a_limited_time() {
        let absent = AbsentSets::default();
        let names = || {
            let mut info = ClusterInfo::default();
            absent.add_to_cluster_info(&mut info);
            info.cluster_addr_table.remove("C").unwrap_or_default()
        };
        let (limit, retention_ms) = (2, 100);
        for name in ["a", "b", "c"] {
            absent.add(("C".into(), name.into()), BTreeMap::new(), limit);
        }
        absent.expire(1000, retention_ms);
        // Set "b" has come back, and leaves again.
        absent.add(("C".into(), "b".into()), BTreeMap::new(), limit);
        absent.expire(1099, retention_ms);
        assert_eq!(names(), ["a", "b"]);
        absent.expire(1100, retention_ms);
        assert_eq!(names(), ["b"]);
    }
}
