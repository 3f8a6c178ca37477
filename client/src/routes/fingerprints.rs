//! [`Fingerprints`]: caches the fingerprint that the name servers list for each broker address. On connecting,
//! `dialling` compares it with the broker's own.

use std::collections::BTreeMap;

use dashmap::DashMap;
use minimq_protocol::Command;
use minimq_protocol::header::fingerprint::fingerprints_in;

/// The expected fingerprints. RocketMQ's brokers have none, so their addresses are not checked.
#[derive(Debug, Default)]
pub(crate) struct Fingerprints {
    by_address: DashMap<String, String>,
    /// A filter server has no fingerprint, so the client checks its broker instead.
    broker_by_filter_server: DashMap<String, String>,
}

impl Fingerprints {
    pub(crate) fn record(&self, name_server_answer: &Command) {
        for (addr, fingerprint) in fingerprints_in(name_server_answer) {
            self.by_address.insert(addr.into(), fingerprint.into());
        }
    }

    /// `table` maps a broker's address to those of its filter servers.
    pub(crate) fn record_filter_servers(&self, table: &BTreeMap<String, Vec<String>>) {
        for (broker, servers) in table {
            for server in servers {
                self.broker_by_filter_server
                    .insert(server.clone(), broker.clone());
            }
        }
    }

    pub(crate) fn expected_at(&self, addr: &str) -> Option<String> {
        Some(self.by_address.get(addr)?.clone())
    }

    pub(crate) fn forget(&self, addr: &str) {
        self.by_address.remove(addr);
    }

    /// The address of a filter server's broker, if a fingerprint is known for that broker.
    pub(crate) fn broker_of(&self, filter_server: &str) -> Option<String> {
        let broker = self.broker_by_filter_server.get(filter_server)?.clone();
        self.by_address.contains_key(&broker).then_some(broker)
    }
}
