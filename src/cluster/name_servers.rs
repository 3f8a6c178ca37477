//! The name servers of a cluster: one, or several that elect the masters of broker sets.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use minimq_common::config::{Config, Sources};
use minimq_namesrv::{NameServer, Running, StartError};
use minimq_remoting::address::reserve;

use super::{ClusterError, Ports};

/// Starts `count` name servers with their files below `folder`.
pub(crate) fn start(
    count: usize,
    (host, ports): (IpAddr, Ports),
    folder: &Path,
    settings: &[(&str, &str)],
) -> Result<Vec<Running>, ClusterError> {
    let mut addresses: Vec<_> = (0..count)
        .map(|index| SocketAddr::new(host, ports.name_server(index)))
        .collect();
    // Each name server must know all ports in advance. They stay reserved until all servers listen.
    let mut reserved = Vec::new();
    if count > 1 && ports == Ports::Free {
        for address in &mut addresses {
            let socket = reserve(*address).map_err(StartError::Listen)?;
            *address = socket.local_addr().map_err(StartError::Listen)?;
            reserved.push(socket);
        }
    }
    let start = |index| {
        let metrics = if index == 0 { ports.metrics(None) } else { 0 };
        start_one(index, &addresses, metrics, folder, settings)
    };
    (0..count).map(start).collect()
}

/// Starts the name server that listens on `addresses[index]`, with this port for metrics.
pub(super) fn start_one(
    index: usize,
    addresses: &[SocketAddr],
    metrics: u16,
    folder: &Path,
    settings: &[(&str, &str)],
) -> Result<Running, ClusterError> {
    let own = match index {
        0 => folder.join("namesrv"),
        index => folder.join(format!("namesrv-{index}")),
    };
    let path = |name: &str| own.join(name).display().to_string();
    let mut sources = Sources::default();
    for (key, value) in [
        ("listenPort", addresses[index].port().to_string()),
        ("bindAddress", addresses[index].ip().to_string()),
        ("kvConfigPath", path("kvConfig.json")),
        ("configStorePath", path("namesrv.properties")),
        ("metricsPromExporterPort", metrics.to_string()),
    ] {
        sources.set_key(key, &value);
    }
    if addresses.len() > 1 {
        let peers = addresses.iter().enumerate().map(|(index, address)| {
            let inside = super::inside(address.ip());
            format!("n{index}-{}", SocketAddr::new(inside, address.port()))
        });
        let peers = peers.collect::<Vec<_>>().join(";");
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
}
