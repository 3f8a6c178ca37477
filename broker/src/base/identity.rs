//! Names and addresses of this broker.

use std::net::{IpAddr, SocketAddr};

use minimq_common::names;

use crate::config::BrokerConfig;

/// Names and addresses of this broker.
#[derive(Debug, Clone)]
pub struct Identity {
    /// Cluster.
    pub cluster: String,
    /// Name, shared by a master and its slaves.
    pub name: String,
    /// 0 for a master. This is the value at the start; `brokerId` of the configuration has the present one.
    pub id: i64,
    /// The address for clients and name servers: `host:port`.
    pub address: String,
    /// The address stored in messages.
    pub store_host: SocketAddr,
    /// What the host of `address` stands for on this machine.
    pub(crate) resolved_ip: IpAddr,
    /// Address that slaves copy the log from.
    pub ha_address: String,
    /// Tells it from other brokers with the same names and address.
    pub(crate) fingerprint: String,
}

impl Identity {
    /// The address that the name servers get. A container learns its mapped port only when it runs, so the keys may have changed.
    pub(crate) fn address_in_routes(&self, keys: &BrokerConfig) -> String {
        let (host, port) = self.address.rsplit_once(':').unwrap_or_default();
        let host = keys
            .broker
            .broker_ip1
            .as_deref()
            .map_or_else(|| host.to_owned(), bracketed);
        match keys.server.listen_port {
            0 => format!("{host}:{port}"),
            port => format!("{host}:{port}"),
        }
    }
}

/// A host as it stands before a port.
pub(crate) fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

/// The name servers of the configuration, or else of the environment.
pub(crate) fn name_servers_of(keys: &BrokerConfig) -> Vec<String> {
    let configured = keys.broker.namesrv_addr.clone();
    let list = configured
        .or_else(names::from_environment)
        .unwrap_or_default();
    names::parse_list(&list).unwrap_or_else(|error| {
        if !list.trim().is_empty() {
            tracing::warn!(%error, "namesrvAddr");
        }
        Vec::new()
    })
}
