//! A registered broker set and its addresses. Routes hold a reference to the [`Broker`] instead of a copy of its
//! addresses, so a change of addresses rewrites no route. It only increments the broker's *generation*, which
//! invalidates the cached route answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use minimq_protocol::body::BrokerData;
use parking_lot::RwLock;

/// Broker id of a master. All other ids belong to slaves.
pub const MASTER_ID: i64 = minimq_protocol::body::MASTER_ID;

#[derive(Debug)]
pub struct Broker {
    name: Arc<str>,
    cluster: Arc<str>,
    generation: AtomicU64,
    members: RwLock<Arc<Members>>,
}

/// The addresses of a broker set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Members {
    /// Broker id → `ip:port`.
    pub addrs: BTreeMap<i64, Arc<str>>,
    /// Filter servers by broker address. Addresses without filter servers are not included.
    pub filter_servers: BTreeMap<Arc<str>, Arc<[String]>>,
}

impl Broker {
    pub(super) fn new(name: Arc<str>, cluster: Arc<str>) -> Self {
        Self {
            name,
            cluster,
            generation: AtomicU64::new(0),
            members: RwLock::default(),
        }
    }

    pub fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// The cluster given in the broker's first registration.
    pub fn cluster(&self) -> &Arc<str> {
        &self.cluster
    }

    /// The current addresses and filter servers.
    pub fn members(&self) -> Arc<Members> {
        self.members.read().clone()
    }

    /// A number that grows with each change of the members.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Replaces the members, and increases the generation under the same lock. Otherwise a client could see the new
    /// members in one answer, and then get a cached route with the old ones.
    pub(super) fn publish(&self, members: Members) {
        if *self.members() != members {
            let mut published = self.members.write();
            *published = Arc::new(members);
            self.generation.fetch_add(1, Ordering::Release);
        }
    }

    /// The broker as it appears in routes and in the cluster info.
    pub fn data(&self) -> BrokerData {
        self.data_of(&self.members())
    }

    pub(super) fn data_of(&self, members: &Members) -> BrokerData {
        BrokerData {
            broker_addrs: members
                .addrs
                .iter()
                .map(|(id, addr)| (*id, addr.to_string()))
                .collect(),
            broker_name: self.name.to_string(),
            cluster: Some(self.cluster.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_and_their_generation_change_in_one_step() {
        let broker = Broker::new("a".into(), "c".into());
        // Change number N publishes a single member with the id N, so the sum of the ids tells which change is seen.
        let visible_change = || broker.members().addrs.keys().sum::<i64>().unsigned_abs();
        std::thread::scope(|threads| {
            let writer = threads.spawn(|| {
                for id in 1..=100_000 {
                    broker.publish(Members {
                        addrs: [(id, "a:1".into())].into(),
                        ..Members::default()
                    });
                }
            });
            while !writer.is_finished() {
                let before = broker.generation();
                let change = visible_change();
                let after = broker.generation();
                assert!(
                    (before..=after).contains(&change),
                    "change {change} was seen between the generations {before} and {after}"
                );
            }
        });
    }
}
