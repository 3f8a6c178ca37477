//! Removes brokers and topics from the registry. A set is removed when it loses its last address.

use std::sync::Arc;

use super::{Broker, Change, Members, Registry, TopicQueue};

/// A broker's `UNREGISTER_BROKER` request. The broker is identified by its address, not its broker id, so a newer
/// broker with the same id at another address stays registered.
#[derive(Debug, Clone, Copy)]
pub struct Unregistration<'a> {
    pub addr: &'a str,
    /// The id of this request's connection. Newer connections have higher ids.
    pub connection: u64,
}

impl Registry {
    /// Removes a broker, unless its address has since registered on a newer connection. In that case the broker has
    /// restarted, and the request came late from the old process.
    pub fn unregister(&mut self, unregistration: &Unregistration<'_>) -> Vec<Change> {
        let &Unregistration { addr, connection } = unregistration;
        let is_stale = self
            .live
            .get(addr)
            .is_some_and(|live| live.connection > connection);
        if is_stale {
            return vec![Change::LateUnregistration { addr: addr.into() }];
        }
        self.remove_address(addr)
    }

    /// Removes the addresses whose last registration came on this connection.
    pub fn connection_closed(&mut self, connection: u64) -> Vec<Change> {
        let addrs = self.connections.remove(&connection).unwrap_or_default();
        addrs
            .iter()
            .flat_map(|addr| self.remove_address(addr))
            .collect()
    }

    /// Removes addresses that were silent for too long. Must be called every few seconds.
    pub fn scan(&mut self, now_ms: i64) -> Vec<Change> {
        let mut expired: Vec<(Arc<str>, u64, i64)> = self
            .live
            .iter()
            .map(|(addr, live)| {
                let silent_ms = now_ms.saturating_sub(live.last_update_ms);
                (addr.clone(), live.connection, silent_ms)
            })
            .filter(|(_, _, silent_ms)| *silent_ms > self.rules.inactive_ms)
            .collect();
        expired.sort_unstable();
        let mut changes = Vec::new();
        for (addr, connection, silent_ms) in expired {
            changes.push(Change::Expired {
                addr: addr.clone(),
                connection,
                silent_ms,
            });
            changes.extend(self.remove_address(&addr));
        }
        self.routes.sweep();
        changes
    }

    /// Forgets the sets that lost their last address at least `retention_ms` ago. Must be called every few seconds.
    pub(crate) fn forget_absent_sets(&self, now_ms: i64, retention_ms: i64) {
        self.view.absent.expire(now_ms, retention_ms);
    }

    /// Deletes a topic, at all brokers or only at those of `cluster`. Does nothing if the topic does not exist.
    pub fn delete_topic(&mut self, topic: &str, cluster: Option<&str>) -> Vec<Change> {
        self.view.absent.forget_topic(topic, cluster);
        let Some(route) = self.view.route(topic) else {
            return Vec::new();
        };
        let directory = self.view.directory();
        let kept = match cluster {
            None => Vec::new(),
            Some(cluster) => {
                let Some(cluster_sets) = directory.clusters.get(cluster) else {
                    return Vec::new();
                };
                let stays = |queue: &&TopicQueue| !cluster_sets.contains(queue.broker.name());
                route.queues().iter().filter(stays).cloned().collect()
            }
        };
        if kept.len() == route.queues().len() {
            return Vec::new();
        }
        self.put_queues(topic, &kept);
        vec![Change::TopicDeleted {
            topic: topic.into(),
            cluster: cluster.map(Into::into),
        }]
    }

    fn remove_address(&mut self, addr: &str) -> Vec<Change> {
        let Some((addr, live)) = self.live.remove_entry(addr) else {
            return Vec::new();
        };
        self.detach_from_connection(live.connection, &addr);
        self.filter_servers.remove(&addr);
        let mut registered_as = Vec::new();
        let mut brokers_without_address = Vec::new();
        for broker in self.view.directory().brokers.values() {
            let mut members = (*broker.members()).clone();
            let ids = members
                .addrs
                .iter()
                .filter(|(_, member_addr)| **member_addr == addr);
            let ids: Vec<i64> = ids.map(|(id, _)| *id).collect();
            if ids.is_empty() {
                continue;
            }
            members.addrs.retain(|_, member_addr| *member_addr != addr);
            if members.addrs.is_empty() {
                brokers_without_address.push(broker.clone());
            } else {
                self.publish(broker, members);
            }
            registered_as.extend(ids.into_iter().map(|id| (broker.name().clone(), id)));
        }
        let mut changes = vec![Change::AddressDown {
            addr,
            was: registered_as,
        }];
        for broker in brokers_without_address {
            changes.push(self.remove_broker(&broker));
        }
        changes
    }

    /// Must precede the removal of the set's queues, so that no reader finds them in neither place.
    fn remember_as_absent(&self, name: &Arc<str>) {
        let directory = self.view.directory();
        for (cluster, _) in directory
            .clusters
            .iter()
            .filter(|(_, sets)| sets.contains(name))
        {
            let queues = self.view.topics.iter().filter_map(|entry| {
                Some((entry.key().clone(), entry.value().queue_of(name)?.data()))
            });
            let set = (cluster.clone(), name.clone());
            self.view
                .absent
                .add(set, queues.collect(), self.rules.max_brokers);
        }
    }

    /// The set's queues leave the routes before its name leaves the directory, so that concurrent readers never see a
    /// route to an unknown broker.
    fn remove_broker(&mut self, broker: &Arc<Broker>) -> Change {
        let name = broker.name();
        self.write_wiped_topics.remove(&**name);
        self.remember_as_absent(name);
        let topic_count = self.change_queues(
            |_, route| route.queue_of(name).is_some(),
            |_, queue| (queue.broker.name() != name).then(|| queue.clone()),
        );
        self.change_directory(|directory| {
            directory.brokers.remove(name);
            directory.clusters.retain(|_, names| {
                names.remove(name);
                !names.is_empty()
            });
        });
        broker.publish(Members::default());
        self.routes.sweep();
        Change::BrokerDown {
            broker: name.clone(),
            topics: topic_count,
        }
    }
}
