//! The names and addresses by which clients, slaves and name servers know this broker.

use std::net::{IpAddr, SocketAddr};

use minimq_common::names;

use crate::config::BrokerConfig;

/// Names and addresses of this broker.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The name of the broker's cluster.
    pub cluster: String,
    /// The broker name, shared by a master and its slaves.
    pub name: String,
    /// The broker id at startup; 0 for a master. After a role change, the current id is `brokerId` in the
    /// configuration.
    pub id: i64,
    /// The `host:port` for clients and name servers, as of startup. See `address_in_routes` for the current value.
    pub address: String,
    /// The broker address that is written into each stored message.
    pub store_host: SocketAddr,
    /// The address from which slaves replicate the commit log.
    pub ha_address: String,
    /// The IP address to which the host of `address` resolves on this machine.
    pub(crate) resolved_ip: IpAddr,
    /// Distinguishes this broker from others with the same names and address. A hash of the machine and the store's
    /// folder.
    pub(crate) fingerprint: String,
}

impl Identity {
    /// The address to register with the name servers. It follows run-time changes of `brokerIP1` and `listenPort`,
    /// because a container learns its mapped port only after it has started.
    pub(crate) fn address_in_routes(&self, config: &BrokerConfig) -> String {
        let (host, bound_port) = self.address.rsplit_once(':').unwrap_or_default();
        let host = config
            .broker
            .broker_ip1
            .as_deref()
            .map_or_else(|| host.to_owned(), bracketed);
        match config.server.listen_port {
            // Port 0 lets the system choose, so keep the port that was bound at startup.
            0 => format!("{host}:{bound_port}"),
            port => format!("{host}:{port}"),
        }
    }
}

/// Puts an IPv6 address in brackets, so that a port can follow it.
pub(crate) fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

/// The name server addresses from the configuration, or else from the environment. An invalid list is logged and
/// treated as empty.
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
