//! The name servers of a cluster: one, or several that elect the masters of broker sets.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_common::acl::internal::UserSettings;
use minimq_common::config::{Config, Sources};
use minimq_namesrv::internal::start_with_users;
use minimq_namesrv::{Running, StartError};
use minimq_remoting::address::reserve;

use super::security::Settings;
use super::{ClusterError, Ports};

const RAFT_FOLDER: &str = "controller";

/// What all name servers of a cluster start with.
#[derive(Debug, Clone, Default)]
pub(crate) struct Setup {
    pub(super) settings: Settings,
    /// For a catalog, even a lone name server needs a Raft log.
    pub(super) keeps_catalog: bool,
    pub(super) users: Option<UserSettings>,
}

impl Setup {
    fn needs_raft(&self, count: usize) -> bool {
        count > 1 || self.keeps_catalog
    }
}

fn own_folder(folder: &Path, index: usize) -> PathBuf {
    match index {
        0 => folder.join("namesrv"),
        index => folder.join(format!("namesrv-{index}")),
    }
}

/// How many name servers have a Raft log below `folder`.
pub(super) fn raft_members(folder: &Path) -> usize {
    (0..)
        .take_while(|index| own_folder(folder, *index).join(RAFT_FOLDER).exists())
        .count()
}

/// Starts `count` name servers with their files below `folder`.
pub(crate) fn start(
    count: usize,
    (host, ports): (IpAddr, Ports),
    folder: &Path,
    setup: &Setup,
) -> Result<Vec<Running>, ClusterError> {
    let mut addresses: Vec<_> = (0..count)
        .map(|index| SocketAddr::new(host, ports.name_server(index)))
        .collect();
    // Each name server must know all ports in advance. They stay reserved until all servers listen.
    let mut reserved = Vec::new();
    if setup.needs_raft(count) && ports == Ports::Free {
        for address in &mut addresses {
            let socket = reserve(*address).map_err(StartError::Listen)?;
            *address = socket.local_addr().map_err(StartError::Listen)?;
            reserved.push(socket);
        }
    }
    let start = |index| {
        let metrics = if index == 0 { ports.metrics(None) } else { 0 };
        start_one(index, &addresses, metrics, folder, setup)
    };
    (0..count).map(start).collect()
}

/// Starts the name server that listens on `addresses[index]`, with this port for metrics.
pub(super) fn start_one(
    index: usize,
    addresses: &[SocketAddr],
    metrics: u16,
    folder: &Path,
    setup: &Setup,
) -> Result<Running, ClusterError> {
    let own = own_folder(folder, index);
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
    if setup.needs_raft(addresses.len()) {
        let peers = addresses.iter().enumerate().map(|(index, address)| {
            let inside = super::inside(address.ip());
            format!("n{index}-{}", SocketAddr::new(inside, address.port()))
        });
        let peers = peers.collect::<Vec<_>>().join(";");
        for (key, value) in [
            ("enableControllerInNamesrv", "true"),
            ("controllerDLegerPeers", &*peers),
            ("controllerDLegerSelfId", &format!("n{index}")),
            ("controllerStorePath", &path(RAFT_FOLDER)),
        ] {
            sources.set_key(key, value);
        }
    }
    for (key, value) in &setup.settings {
        sources.set_key(key, value);
    }
    Ok(start_with_users(
        Arc::new(Config::load(&sources)?),
        setup.users.clone(),
        None,
    )?)
}
