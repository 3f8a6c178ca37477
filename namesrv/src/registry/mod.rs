//! The name server's registry of brokers and topics (`RouteInfoManager` of RocketMQ 4.9.8). It is a pure state machine
//! without I/O: it takes an event and the current time, and returns the resulting changes.
//!
//! [`Registry`] applies one event at a time, and [`View`] is the current state, readable without the registry's lock.
//!
//! Each member of a [`Broker`] has an address and a broker id.
//!
//! Invariants: every address of a broker is *alive*, that is, currently registered. Every broker has an address, every
//! cluster has a broker, and every topic has a queue. Topics refer only to registered brokers, and only masters add
//! topics.

mod absent;
mod broker;
mod change;
mod permission;
mod register;
mod removal;
mod route;
mod view;

#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use minimq_protocol::body::DataVersion;

pub use broker::{Broker, MASTER_ID, Members};
pub use change::Change;
pub use register::{Refused, Registered, Registration};
pub use removal::Unregistration;
pub use route::{Route, TopicQueue};
pub use view::{Directory, UnitList, View};

use route::{Queues, Routes};

/// The registry's limits and options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rules {
    /// Topics of all brokers together.
    pub max_topics: usize,
    /// Broker addresses.
    pub max_brokers: usize,
    /// Filter servers of one address.
    pub max_filter_servers: usize,
    /// Length of a name or address, bytes.
    pub max_name_len: usize,
    /// An address that is silent for this long is removed, ms.
    pub inactive_ms: i64,
    /// Whether a registration with a new version of the topic table removes the broker's topics that it does not list.
    pub mirror_deletions: bool,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            max_topics: 1_000_000,
            max_brokers: 10_000,
            max_filter_servers: 256,
            max_name_len: 1024,
            inactive_ms: 120_000,
            mirror_deletions: false,
        }
    }
}

/// The write side of the registry. Readers use its [`View`].
#[derive(Debug, Default)]
pub struct Registry {
    view: Arc<View>,
    routes: Routes,
    /// The addresses that are alive.
    live: HashMap<Arc<str>, LiveAddress>,
    filter_servers: HashMap<Arc<str>, Arc<[String]>>,
    /// For each connection, the addresses whose last registration came on it.
    connections: HashMap<u64, BTreeSet<Arc<str>>>,
    /// For each broker name, the topics from which `wipe_write_permission` has removed the write permission.
    write_wiped_topics: HashMap<Box<str>, HashSet<Box<str>>>,
    rules: Rules,
}

#[derive(Debug, Clone)]
struct LiveAddress {
    last_update_ms: i64,
    version: DataVersion,
    connection: u64,
    ha_server_addr: Arc<str>,
    /// The broker id in this address's last registration. Another address may have taken that id since.
    id: i64,
    /// The last slave whose broker id this address has taken, kept for `restore_displaced_slave`.
    displaced: Option<DisplacedSlave>,
}

#[derive(Debug, Clone)]
struct DisplacedSlave {
    id: i64,
    addr: Arc<str>,
}

impl Registry {
    pub fn new(rules: Rules) -> Self {
        Self {
            rules,
            ..Self::default()
        }
    }

    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// The number of registered addresses.
    pub fn live_count(&self) -> usize {
        self.live.len()
    }

    /// Returns whether the broker must register again, because `version` is not the stored version of its topic table.
    /// Also returns the stored version. If the two are equal, the query keeps the registration alive.
    pub fn query_data_version(
        &mut self,
        addr: &str,
        version: DataVersion,
        now_ms: i64,
    ) -> (bool, Option<DataVersion>) {
        let Some(live) = self.live.get_mut(addr) else {
            return (true, None);
        };
        let changed = live.version != version;
        if !changed {
            live.last_update_ms = now_ms;
        }
        (changed, Some(live.version))
    }

    fn change_directory(&self, change: impl FnOnce(&mut Directory)) {
        let mut directory = (*self.view.directory()).clone();
        change(&mut directory);
        self.view.directory.store(Arc::new(directory));
    }

    /// Gives `broker` these members, together with the filter servers of their addresses.
    fn publish(&self, broker: &Broker, mut members: Members) {
        members.filter_servers = members
            .addrs
            .values()
            .filter_map(|addr| {
                let servers = self.filter_servers.get(addr)?;
                Some((addr.clone(), servers.clone()))
            })
            .collect();
        broker.publish(members);
    }

    /// Returns whether the address is new.
    fn set_live(&mut self, addr: &Arc<str>, live: LiveAddress) -> bool {
        let connection = live.connection;
        let before = self.live.insert(addr.clone(), live);
        if let Some(before) = &before
            && before.connection != connection
        {
            self.detach_from_connection(before.connection, addr);
        }
        self.connections
            .entry(connection)
            .or_default()
            .insert(addr.clone());
        before.is_none()
    }

    fn detach_from_connection(&mut self, connection: u64, addr: &str) {
        if let Some(addrs) = self.connections.get_mut(&connection) {
            addrs.remove(addr);
            if addrs.is_empty() {
                self.connections.remove(&connection);
            }
        }
    }

    /// Sets the queues of a topic. If there are none, removes the topic.
    fn put_queues(&mut self, topic: &str, queues: &[TopicQueue]) {
        if queues.is_empty() {
            self.view.topics.remove(topic);
            return;
        }
        let route = self.routes.intern(queues);
        if let Some(mut slot) = self.view.topics.get_mut(topic) {
            *slot = route;
        } else {
            self.view.topics.insert(topic.into(), route);
        }
    }

    /// For each topic that `pick` selects, replaces each broker's queues with the result of `change`, or removes them
    /// if that is `None`. Returns the number of selected topics. The topics are collected first, so that readers are
    /// not blocked while the changes are made.
    fn change_queues(
        &mut self,
        pick: impl Fn(&str, &Route) -> bool,
        change: impl Fn(&str, &TopicQueue) -> Option<TopicQueue>,
    ) -> usize {
        let picked: Vec<(Box<str>, Arc<Route>)> = self
            .view
            .topics
            .iter()
            .filter(|entry| pick(entry.key(), entry.value()))
            .map(|entry| (entry.key().clone(), entry.value().clone()))
            .collect();
        for (topic, route) in &picked {
            let queues: Queues = route
                .queues()
                .iter()
                .filter_map(|queue| change(topic, queue))
                .collect();
            self.put_queues(topic, &queues);
        }
        picked.len()
    }
}
