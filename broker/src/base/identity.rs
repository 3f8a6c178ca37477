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
    /// The broker id at startup; 0 for a master. After a role change, the current id is `brokerId` in the
    /// configuration.
    pub id: i64,
    /// The address for clients and name servers: `host:port`.
    pub address: String,
    /// The address stored in messages.
    pub store_host: SocketAddr,
    /// The IP address to which the host of `address` resolves on this machine.
    pub(crate) resolved_ip: IpAddr,
    /// Address that slaves copy the log from.
    pub ha_address: String,
    /// Distinguishes this broker from others with the same names and address. A hash of the machine and the store's
    /// folder.
    pub(crate) fingerprint: String,
}

impl Identity {
    /// The address to register with the name servers. It follows run-time changes of `brokerIP1` and `listenPort`,
    /// because a container learns its mapped port only after it has started.
    pub(crate) fn address_in_routes(&self, config: &BrokerConfig) -> String {
        let (host, port) = self.address.rsplit_once(':').unwrap_or_default();
        let host = config
            .broker
            .broker_ip1
            .as_deref()
            .map_or_else(|| host.to_owned(), bracketed);
        match config.server.listen_port {
            0 => format!("{host}:{port}"),
            port => format!("{host}:{port}"),
        }
    }
}

/// Puts an IPv6 address in brackets, for use in `host:port`. Other hosts are unchanged.
pub(crate) fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

/// The name servers of the configuration, or else of the environment.
pub(crate) fn name_servers_of(config: &BrokerConfig) -> Vec<String> {
    let configured = config.broker.namesrv_addr.clone();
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
