//! [`Fingerprints`]: which broker the name servers mean by an address.

use std::collections::BTreeMap;

use dashmap::DashMap;
use minimq_protocol::Command;
use minimq_protocol::internal::fingerprint::fingerprints_in;

/// Servers of RocketMQ, and ours before 0.1.6, have no fingerprints. Their addresses are not checked.
#[derive(Debug, Default)]
pub(crate) struct Fingerprints {
    by_address: DashMap<String, String>,
    /// The address of its broker, by that of a filter server.
    owners: DashMap<String, String>,
}

impl Fingerprints {
    /// Takes the fingerprints from a name server's answer.
    pub(crate) fn record(&self, answer: &Command) {
        for (addr, fingerprint) in fingerprints_in(answer) {
            self.by_address.insert(addr.into(), fingerprint.into());
        }
    }

    /// Takes a route's filter servers, which are listed by broker.
    pub(crate) fn record_filter_servers(&self, table: &BTreeMap<String, Vec<String>>) {
        for (broker, servers) in table {
            for server in servers {
                self.owners.insert(server.clone(), broker.clone());
            }
        }
    }

    pub(crate) fn expected_at(&self, addr: &str) -> Option<String> {
        Some(self.by_address.get(addr)?.clone())
    }

    pub(crate) fn forget(&self, addr: &str) {
        self.by_address.remove(addr);
    }

    /// The broker of a filter server, if that broker has a fingerprint.
    pub(crate) fn owner_of(&self, filter_server: &str) -> Option<String> {
        let broker = self.owners.get(filter_server)?.clone();
        self.by_address.contains_key(&broker).then_some(broker)
    }
}
