//! The name servers of a cluster: one, or several that elect the masters of broker sets.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use minimq_common::config::{Config, Sources};
use minimq_namesrv::{NameServer, Running, StartError};

use super::{ClusterError, Ports};

/// Starts `count` name servers with their files below `folder`. Settings are those that hold for every role.
pub(crate) fn start(
    count: usize,
    (host, ports): (IpAddr, Ports),
    folder: &Path,
    settings: &[(&str, &str)],
) -> Result<Vec<Running>, ClusterError> {
    let mut addresses: Vec<_> = (0..count)
        .map(|index| SocketAddr::new(host, ports.name_server(index)))
        .collect();
    if count > 1 && ports == Ports::Free {
        // Each name server must know all ports in advance. The ports are reserved together, so that they differ.
        let free = addresses.iter().map(TcpListener::bind);
        let free = free
            .collect::<Result<Vec<_>, _>>()
            .map_err(StartError::Listen)?;
        for (address, listener) in addresses.iter_mut().zip(free) {
            address.set_port(listener.local_addr().map_err(StartError::Listen)?.port());
        }
    }
    let peers = addresses.iter().enumerate();
    let peers = peers.map(|(index, address)| {
        let inside = super::inside(address.ip());
        format!("n{index}-{}", SocketAddr::new(inside, address.port()))
    });
    let peers = peers.collect::<Vec<_>>().join(";");
    let start = |(index, address): (usize, &SocketAddr)| {
        let own = match index {
            0 => folder.join("namesrv"),
            index => folder.join(format!("namesrv-{index}")),
        };
        let path = |name: &str| own.join(name).display().to_string();
        let metrics = match index {
            0 => ports.metrics(None),
            _ => 0,
        };
        let mut sources = Sources::default();
        for (key, value) in [
            ("listenPort", address.port().to_string()),
            ("bindAddress", host.to_string()),
            ("kvConfigPath", path("kvConfig.json")),
            ("configStorePath", path("namesrv.properties")),
            ("metricsPromExporterPort", metrics.to_string()),
        ] {
            sources.set_key(key, &value);
        }
        if count > 1 {
            for (key, value) in [
                ("enableControllerInNamesrv", "true"),
                ("controllerDLegerPeers", &*peers),
                ("controllerDLegerSelfId", &format!("n{index}")),
                ("controllerStorePath", &path("controller")),
            ] {
                sources.set_key(key, value);
            }
        }
        for (key, value) in settings {
            sources.set_key(key, value);
        }
        Ok(NameServer::start(Arc::new(Config::load(&sources)?))?)
    };
    addresses.iter().enumerate().map(start).collect()
}
