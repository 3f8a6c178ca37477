//! The sockets on which a broker serves clients, and the names and addresses that it advertises.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::memory;
use minimq_remoting::{
    Latencies, Limits, Server, ServerConfig, ServerHandle, address, is_loopback_alias,
    own_ip_towards,
};

use crate::base::{Identity, StartError, bracketed, name_servers_of};
use crate::config::BrokerConfig;
use crate::requests::BrokerService;
use crate::services::Broker;

pub(crate) struct Listeners {
    pub(crate) addrs: Vec<SocketAddr>,
    pub(crate) port: u16,
    /// Reserves a port that the system has chosen, until the server listens on it.
    _reserved: Option<tokio::net::TcpSocket>,
}

impl Listeners {
    /// Chooses the addresses to listen on: `listenPort`, and `listenPort - 2`, which RocketMQ's clients use as their
    /// "VIP channel". With `listenPort=0`, reserves `preferred_port` instead, or else any free port.
    pub(crate) fn bind(settings: &BrokerConfig, preferred_port: u16) -> Result<Self, StartError> {
        let ip = settings.bind_address;
        let main = SocketAddr::new(ip, settings.server.listen_port);
        if main.port() == 0 {
            let reserve = |port| {
                let socket = minimq_remoting::address::reserve(SocketAddr::new(ip, port))?;
                socket.local_addr().map(|addr| (addr, socket))
            };
            let (addr, socket) =
                reserve(preferred_port)
                    .or_else(|_| reserve(0))
                    .map_err(|error| {
                        StartError::Listen(minimq_remoting::cannot_listen(&main, &error))
                    })?;
            return Ok(Self {
                addrs: vec![addr],
                port: addr.port(),
                _reserved: Some(socket),
            });
        }
        let vip = SocketAddr::new(ip, main.port().saturating_sub(2).max(1));
        Ok(Self {
            addrs: vec![main, vip],
            port: main.port(),
            _reserved: None,
        })
    }

    pub(crate) fn serve(
        self,
        broker: &Arc<Broker>,
        settings: &BrokerConfig,
        latencies: Option<Arc<Latencies>>,
    ) -> Result<ServerHandle, StartError> {
        let default_idle_seconds = 120;
        let idle_seconds = u64::try_from(settings.server.server_channel_max_idle_time_seconds)
            .unwrap_or(default_idle_seconds);
        let mut config = ServerConfig::new(self.addrs[0]);
        config.addrs = self.addrs;
        let defaults = Limits::default();
        config.limits = Limits {
            // Cap incomplete incoming frames and unsent answers at a quarter of the available memory each.
            begun_bytes_all: memory::at_most(defaults.begun_bytes_all, 4),
            outbox_bytes_all: memory::at_most(defaults.outbox_bytes_all, 4),
            connections: settings.max_connections,
            idle: Duration::from_secs(idle_seconds.max(1)),
            ..defaults
        };
        config.tls = settings.server_tls();
        let server = Server::bind(config, Arc::new(BrokerService::new(broker.clone())))
            .map_err(StartError::Listen)?;
        if let Some(latencies) = latencies {
            server.measure(latencies);
        }
        Ok(server.spawn())
    }
}

/// `ha_port` is the port for replication.
pub(crate) async fn identity(
    settings: &BrokerConfig,
    port: u16,
    ha_port: u16,
) -> Result<Identity, StartError> {
    let host = settings
        .broker
        .broker_ip1
        .clone()
        .unwrap_or_else(|| match settings.bind_address {
            ip if !ip.is_unspecified() => ip.to_string(),
            _ => address::own_ip().to_string(),
        });
    let address = format!("{}:{port}", bracketed(&host));
    let resolved = address::resolve(&address).await.map_err(|_| {
        StartError::Setting(format!(
            "brokerIP1: the host \"{host}\" has no address; set it to one that clients reach"
        ))
    })?;
    // A message id contains the broker's IP address, to which clients connect to look the message up. Normally the id
    // gets the resolved address. But a host name may resolve to loopback here, and to a real address elsewhere. The id
    // then gets the bound address, or else the address of the interface that leads to the name servers.
    let store_ip = match settings.bind_address {
        _ if !resolved.ip().is_loopback() || !is_loopback_alias(&address).await => resolved.ip(),
        ip if !ip.is_unspecified() => ip,
        _ => own_ip_towards(&[vec![address.clone()], name_servers_of(settings)].concat()).await,
    };
    let ha_host = settings.broker.broker_ip2.clone().unwrap_or(host);
    Ok(Identity {
        cluster: settings.broker.broker_cluster_name.clone(),
        name: settings.broker.broker_name.clone(),
        id: settings.broker.broker_id,
        address,
        store_host: SocketAddr::new(store_ip, port),
        ha_address: format!("{}:{ha_port}", bracketed(&ha_host)),
        resolved_ip: resolved.ip(),
        fingerprint: fingerprint(&settings.store.store_path_root_dir),
    })
}

/// A hash that identifies this machine and store folder. Clients get it from the name servers, and use it to check that
/// an address leads to the expected broker; on a mismatch they query the name servers again.
///
/// An id saved in the store would not do, because a copy of the store would have it too. A random id would change at
/// each restart, and clients could then not reconnect while the name servers are down.
fn fingerprint(store: &Path) -> String {
    let mut hasher = DefaultHasher::new();
    rustix::system::uname().nodename().hash(&mut hasher);
    address::own_ip().hash(&mut hasher);
    store.canonicalize().ok().hash(&mut hasher);
    if let Ok(folder) = store.metadata() {
        (folder.ino(), folder.created().ok()).hash(&mut hasher);
    }
    format!("{:016x}", hasher.finish())
}

#[cfg(test)]
mod tests {
    use minimq_common::config::{Config, Sources};

    use super::*;

    #[test]
    fn a_free_port_that_was_chosen_goes_to_no_other_listener() {
        let mut sources = Sources::default();
        sources.set_key("listenPort", "0");
        let settings = Config::<BrokerConfig>::load(&sources).unwrap().to_arc();
        let any_port = 0;
        let chosen: Vec<_> = (0..100)
            .map(|_| Listeners::bind(&settings, any_port).unwrap())
            .collect();
        for _ in 0..2000 {
            let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let port = other.local_addr().unwrap().port();
            assert!(
                chosen.iter().all(|listeners| listeners.port != port),
                "{port}"
            );
        }
    }
}
