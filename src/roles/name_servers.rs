//! Starts the name servers of an embedded cluster or of a node.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_common::acl::UserSettings;
use minimq_common::config::{Config, Sources};
use minimq_namesrv::consensus::LogError;
use minimq_namesrv::{Embedding, InNode, NameServer, Running, StartError};
use minimq_protocol::report::health::Deployment;
use minimq_remoting::address::reserve;

use crate::data::DataError;
use crate::error::ClusterError;
use crate::key_values::Settings;
use crate::ports::{self, Ports};

const RAFT_FOLDER: &str = "controller";

/// What all name servers of a cluster start with.
#[derive(Debug, Clone, Default)]
pub(crate) struct Setup {
    pub(crate) settings: Settings,
    /// Whether the name servers store a catalog. If so, even a single name server needs a Raft log.
    pub(crate) keeps_catalog: bool,
    /// Where the name servers find the users (ACL 2.0), if those are enabled.
    pub(crate) users: Option<UserSettings>,
    /// `None` in an embedded cluster.
    pub(crate) node: Option<InNode>,
    /// A description of the cluster's machines, which the name server reports to admin tools.
    pub(crate) deployment: Option<Deployment>,
}

/// The addresses at which the name servers reach each other, and this name server's index among them.
pub(crate) struct Group {
    pub(crate) peers: Vec<String>,
    pub(crate) local_index: usize,
}

impl Setup {
    fn needs_raft(&self, count: usize) -> bool {
        count > 1 || self.keeps_catalog
    }
}

pub(crate) fn server_folder(folder: &Path, index: usize) -> PathBuf {
    match index {
        0 => folder.join("namesrv"),
        index => folder.join(format!("namesrv-{index}")),
    }
}

/// How many name servers have a Raft log in this data folder.
pub(crate) fn count_raft_members(folder: &Path) -> usize {
    (0..)
        .take_while(|index| server_folder(folder, *index).join(RAFT_FOLDER).exists())
        .count()
}

/// Starts all name servers of an embedded cluster.
pub(crate) fn start(
    count: usize,
    (host, ports): (IpAddr, Ports),
    folder: &Path,
    setup: &Setup,
) -> Result<Vec<Running>, ClusterError> {
    let mut addresses: Vec<_> = (0..count)
        .map(|index| SocketAddr::new(host, ports.name_server(index)))
        .collect();
    // Raft members must know each other's ports before they start. If the system chooses the ports, reserve them now,
    // and hold them until all servers listen.
    let mut reserved = Vec::new();
    if setup.needs_raft(count) && ports == Ports::Free {
        for address in &mut addresses {
            let socket = reserve(*address).map_err(StartError::Listen)?;
            *address = socket.local_addr().map_err(StartError::Listen)?;
            reserved.push(socket);
        }
    }
    let start = |index| {
        // Only the first name server gets the metrics port from `ports`. The others take any free port.
        let metrics_port = if index == 0 { ports.metrics(None) } else { 0 };
        start_one(index, &addresses, metrics_port, folder, setup)
    };
    let started: Result<_, _> = (0..count).map(start).collect();
    started.map_err(|error| match error {
        // Replace the error, because its advice names configuration keys that an embedded cluster does not accept.
        ClusterError::NameServer(StartError::Consensus(LogError::InUse { .. })) => {
            let reason = "another broker has this store open: stop that cluster, or choose another folder with --data";
            ClusterError::Data(DataError::Io {
                path: folder.to_owned(),
                source: io::Error::new(io::ErrorKind::ResourceBusy, reason),
            })
        }
        error => error,
    })
}

/// Starts or restarts one name server of an embedded cluster.
pub(crate) fn start_one(
    index: usize,
    addresses: &[SocketAddr],
    metrics_port: u16,
    folder: &Path,
    setup: &Setup,
) -> Result<Running, ClusterError> {
    let internal_address = |address: &SocketAddr| {
        SocketAddr::new(ports::internal_ip(address.ip()), address.port()).to_string()
    };
    let group = Group {
        peers: addresses.iter().map(internal_address).collect(),
        local_index: index,
    };
    start_member(
        &group,
        (addresses[index], metrics_port),
        &server_folder(folder, index),
        setup,
    )
}

/// Starts a name server whose peers may be on other machines.
pub(crate) fn start_member(
    group: &Group,
    (listen, metrics_port): (SocketAddr, u16),
    own_folder: &Path,
    setup: &Setup,
) -> Result<Running, ClusterError> {
    let path = |name: &str| own_folder.join(name).display().to_string();
    let mut sources = Sources::default();
    for (key, value) in [
        ("listenPort", listen.port().to_string()),
        ("bindAddress", listen.ip().to_string()),
        ("kvConfigPath", path("kvConfig.json")),
        ("configStorePath", path("namesrv.properties")),
        ("metricsPromExporterPort", metrics_port.to_string()),
    ] {
        sources.set_key(key, &value);
    }
    if setup.needs_raft(group.peers.len()) {
        let peers = group
            .peers
            .iter()
            .enumerate()
            .map(|(index, address)| format!("n{index}-{address}"));
        let peers = peers.collect::<Vec<_>>().join(";");
        for (key, value) in [
            ("enableControllerInNamesrv", "true"),
            ("controllerDLegerPeers", &*peers),
            ("controllerDLegerSelfId", &format!("n{}", group.local_index)),
            ("controllerStorePath", &path(RAFT_FOLDER)),
        ] {
            sources.set_key(key, value);
        }
    }
    for (key, value) in &setup.settings {
        sources.set_key(key, value);
    }
    let embedding = Embedding {
        users: setup.users.clone(),
        node: setup.node.clone(),
        deployment: setup.deployment.clone(),
        ..Embedding::default()
    };
    Ok(NameServer::start_embedded(
        Arc::new(Config::load(&sources)?),
        embedding,
    )?)
}
