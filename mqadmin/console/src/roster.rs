//! The web console's roster of brokers and filter servers. Name servers forget a server that stops, so without the
//! roster a cluster that has lost a server would look healthy, and its totals would look complete.
//!
//! The user *dismisses* servers that were removed on purpose, with the button "Forget missing servers".

use std::collections::{BTreeMap, BTreeSet};

use minimq_ops::connection::context::BrokerAddress;
use minimq_ops::queries::cluster::ClusterState;
use minimq_protocol::body::{ClusterInfo, MASTER_ID};

const MAX_MISSING: usize = 1_000;

/// A group of interchangeable servers: a new member is assumed to replace a missing one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pool {
    BrokerSet(String),
    FilterServers,
}

/// A server's pool and address.
type Server = (Pool, String);

#[derive(Debug, Default)]
pub(super) struct Roster {
    registered: BTreeSet<Server>,
    /// When each server was first missed, in ms since 1970.
    missing: BTreeMap<Server, i64>,
    /// The broker sets that the name servers still list, although no member is registered. Unlike `missing`, this
    /// includes sets that stopped before the console started.
    absent_sets: BTreeSet<String>,
    /// The entries of `absent_sets` that the user has dismissed.
    dismissed_sets: BTreeSet<String>,
    has_changed: bool,
}

impl Roster {
    pub(super) fn record_brokers(&mut self, brokers: &[BrokerAddress], now_ms: i64) {
        let server = |address: &BrokerAddress| {
            (
                Pool::BrokerSet(address.broker_name.clone()),
                address.addr.clone(),
            )
        };
        let mut registered = self.registered.clone();
        registered.retain(|(pool, _)| *pool == Pool::FilterServers);
        registered.extend(brokers.iter().map(server));
        self.set_registered(registered, now_ms);
    }

    pub(super) fn record_filter_servers(
        &mut self,
        addrs: impl Iterator<Item = String>,
        now_ms: i64,
    ) {
        let mut registered = self.registered.clone();
        registered.retain(|(pool, _)| *pool != Pool::FilterServers);
        registered.extend(addrs.map(|addr| (Pool::FilterServers, addr)));
        self.set_registered(registered, now_ms);
    }

    pub(super) fn record_absent_sets(&mut self, info: &ClusterInfo) {
        let names = info.cluster_addr_table.values().flatten();
        self.absent_sets = names
            .filter(|name| !info.broker_addr_table.contains_key(*name))
            .cloned()
            .collect();
        self.dismissed_sets
            .retain(|name| self.absent_sets.contains(name));
    }

    fn set_registered(&mut self, registered: BTreeSet<Server>, now_ms: i64) {
        let room = MAX_MISSING - self.missing.len();
        for server in self.registered.difference(&registered).take(room) {
            self.missing.insert(server.clone(), now_ms);
        }
        let mut newcomers: Vec<&Server> = registered.difference(&self.registered).collect();
        // A server that is back at its old address is no longer missing, and does not count as new.
        newcomers.retain(|server| self.missing.remove(*server).is_none());
        // Each new server replaces one missing server of its pool, because a server in a container may come back with
        // another address.
        for (pool, _) in newcomers {
            let replaced = self.missing.keys().find(|(other, _)| other == pool);
            if let Some(replaced) = replaced.cloned() {
                self.missing.remove(&replaced);
            }
        }
        self.has_changed |= self.registered != registered;
        self.registered = registered;
    }

    /// Whether a server has come or gone since the last call.
    pub(super) fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Each server's pool and address, and when it was first missed.
    pub(super) fn missing(&self) -> impl Iterator<Item = (&Pool, &str, i64)> {
        let all = self.missing.iter();
        all.map(|((pool, addr), since_ms)| (pool, addr.as_str(), *since_ms))
    }

    /// Adds the missing brokers to `state`, and removes the dismissed sets that have no broker.
    pub(super) fn merge_into(&self, state: &mut ClusterState) {
        for set in &mut state.sets {
            // `state` already has the missing brokers of a set of nodes (`peer`), or of an elected set (`membership`).
            if set
                .nodes
                .iter()
                .any(|node| node.peer.is_some() || node.membership.is_some())
            {
                continue;
            }
            let set_pool = Pool::BrokerSet(set.name.clone());
            for (_, addr, _) in self.missing().filter(|(pool, ..)| **pool == set_pool) {
                // The broker id is unknown, so 0 stands in.
                set.get_or_insert_node(addr, 0);
            }
        }
        state
            .sets
            .retain(|set| !set.nodes.is_empty() || !self.dismissed_sets.contains(&set.name));
    }

    pub(super) fn has_missing(&self) -> bool {
        !self.missing.is_empty() || self.absent_sets != self.dismissed_sets
    }

    pub(super) fn dismiss_missing(&mut self) {
        self.missing.clear();
        self.dismissed_sets.clone_from(&self.absent_sets);
    }

    pub(super) fn forget_retired_sets(&mut self, is_retired: impl Fn(&str) -> bool) {
        self.missing
            .retain(|(pool, _), _| !matches!(pool, Pool::BrokerSet(set) if is_retired(set)));
    }

    pub(super) fn sets_without_master(&self, brokers: &[BrokerAddress]) -> BTreeSet<String> {
        let mut sets = &self.absent_sets - &self.dismissed_sets;
        for (pool, _) in self.registered.iter().chain(self.missing.keys()) {
            if let Pool::BrokerSet(name) = pool {
                sets.insert(name.clone());
            }
        }
        for master in brokers.iter().filter(|address| address.id == MASTER_ID) {
            sets.remove(&master.broker_name);
        }
        sets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(broker: &str, id: i64, addr: &str) -> BrokerAddress {
        BrokerAddress {
            cluster: "c".to_owned(),
            broker_name: broker.to_owned(),
            id,
            addr: addr.to_owned(),
        }
    }

    fn missing(roster: &Roster) -> Vec<(&str, i64)> {
        roster
            .missing()
            .map(|(_, addr, since)| (addr, since))
            .collect()
    }

    #[test]
    fn a_server_is_missing_until_it_returns_or_another_of_its_pool_replaces_it() {
        let mut roster = Roster::default();
        roster.record_filter_servers(["f1".to_owned()].into_iter(), 1);
        roster.record_brokers(
            &[
                address("a", 0, "a1"),
                address("a", 1, "a2"),
                address("b", 0, "b1"),
            ],
            1,
        );
        let only_slave = [address("a", 1, "a2")];
        roster.record_brokers(&only_slave, 2);
        assert_eq!(roster.sets_without_master(&only_slave).len(), 2);

        let failed_over = [address("a", 0, "a2")];
        roster.record_brokers(&failed_over, 3);
        assert_eq!(missing(&roster), [("a1", 2), ("b1", 2)]);
        assert_eq!(
            roster.sets_without_master(&failed_over),
            ["b".to_owned()].into()
        );

        // The filter server f1 stops at time 4. At time 5, b1 returns, and the newcomer a3 replaces a1.
        roster.record_filter_servers(std::iter::empty(), 4);
        roster.record_brokers(
            &[
                address("a", 0, "a2"),
                address("a", 1, "a3"),
                address("b", 0, "b1"),
            ],
            5,
        );
        assert_eq!(missing(&roster), [("f1", 4)]);
    }

    #[test]
    fn the_missing_servers_are_limited_and_can_be_forgotten() {
        let mut roster = Roster::default();
        roster.record_filter_servers((0..=MAX_MISSING).map(|n| n.to_string()), 1);
        roster.record_filter_servers(std::iter::empty(), 2);
        assert_eq!(missing(&roster).len(), MAX_MISSING);
        roster.dismiss_missing();
        assert_eq!(missing(&roster), []);
    }
}
