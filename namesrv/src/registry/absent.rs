//! Remembers the absent sets. Such a set leaves the routes at once, but admin tools must still learn of it. Otherwise a
//! cluster-wide command would skip a stopped set and report success.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_protocol::body::ClusterInfo;
use parking_lot::Mutex;

/// (cluster name, broker set name).
type SetName = (Arc<str>, Arc<str>);

/// The time (ms) since which each set counts as absent. It is `None` until the next call of `expire`, because `add` is
/// not given the time.
#[derive(Debug, Default)]
pub(super) struct AbsentSets(Mutex<BTreeMap<SetName, Option<i64>>>);

impl AbsentSets {
    /// Resets the time of a set that is listed already. Ignores a new set if `limit` sets are listed.
    pub(super) fn add(&self, set: SetName, limit: usize) {
        let mut sets = self.0.lock();
        sets.remove(&set);
        if sets.len() < limit {
            sets.insert(set, None);
        }
    }

    pub(super) fn expire(&self, now_ms: i64, retention_ms: i64) {
        self.0
            .lock()
            .retain(|_, since_ms| now_ms - *since_ms.get_or_insert(now_ms) < retention_ms);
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
            absent.add(("C".into(), name.into()), limit);
        }
        absent.expire(1000, retention_ms);
        // Set "b" has come back, and leaves again.
        absent.add(("C".into(), "b".into()), limit);
        absent.expire(1099, retention_ms);
        assert_eq!(names(), ["a", "b"]);
        absent.expire(1100, retention_ms);
        assert_eq!(names(), ["b"]);
    }
}
