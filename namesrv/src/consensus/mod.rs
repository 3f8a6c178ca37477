//! The Raft group of name servers (`enableControllerInNamesrv`). Brokers with `enableControllerMode` send heartbeats to
//! all name servers, and the leader elects a new master when a master is lost. The group also replicates the catalogs.
//!
//! Only this folder uses the Raft library, openraft. For elections, read [`state`], `heartbeats`, `commands` and
//! `decide`, in that order.
//!
//! The first member in a slot (`ServerId`) has the slot's number as its Raft id, and an incarnation has a random one. A
//! name server that has lost its log needs a new id, because it has forgotten its votes and could vote twice in a term.
//!
//! An *unclean* election may lose acknowledged messages. It chooses a broker that is out of sync, or that is no longer
//! intact, as after a power cut.

mod answers;
mod campaign;
mod catalog;
mod commands;
mod compaction;
mod decide;
pub(crate) mod disk;
mod disk_space;
#[cfg(test)]
mod fixtures;
mod foreign;
mod health;
mod heartbeats;
mod lanes;
mod log;
pub(crate) mod machine;
mod membership;
mod network;
mod payload;
pub mod peers;
mod renewal;
mod routes;
pub mod state;
mod storage;
mod suspicion;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use minimq_remoting::{Client, ClientConfig, Credentials, RequestSigner};
use openraft::{Raft, SnapshotPolicy};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use decide::HEARTBEAT_TIMEOUT_MS;
pub use heartbeats::{Brokers, Refused};
pub use log::LogError;
pub use network::{Greeting, GreetingError, greet};

use crate::catalog::CatalogServer;
use crate::config::NamesrvConfig;
use disk::RealFolder;
use log::{IfDamaged, Log};
use machine::Machine;
use network::Network;
use peers::{Peers, ServerId};
use storage::StateMachine;

openraft::declare_raft_types!(
    pub(crate) Types:
        D = payload::AnyCommand,
        R = Result<(), payload::NotApplied>,
        NodeId = u64,
        Node = ServerIdentity,
        SnapshotData = payload::CommittedState,
);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServerIdentity {
    /// Random, and created with the log, so it changes if the name server loses its log.
    store: String,
}

impl ServerIdentity {
    fn new() -> Self {
        Self {
            store: format!("{:016x}", fastrand::u64(..)),
        }
    }
}

/// Why a name server has left the Raft group, with a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ending {
    /// An operator must intervene.
    #[error("{0}")]
    Failed(String),
    /// The name server has replaced its log, and only needs a restart.
    #[error("{0}")]
    Renewed(String),
}

impl Ending {
    fn storage_failure(reason: impl std::fmt::Display) -> Self {
        Self::Failed(format!(
            "this name server cannot take part in elections until it is started again; check its controllerStorePath: \
             {reason}"
        ))
    }
}

pub(crate) struct Consensus {
    id: ServerId,
    raft_id: u64,
    identity: ServerIdentity,
    /// Distinguishes this process from others with the same id.
    run_id: u64,
    peers: Arc<Peers>,
    log: Arc<Log>,
    state_machine: StateMachine,
    network: Network,
    /// Raft is started only once it is certain that no other process runs with this server's id.
    raft: OnceLock<Raft<Types>>,
    brokers: Mutex<Brokers>,
    heartbeat_received: tokio::sync::Notify,
    allows_unclean_election: bool,
    started: Instant,
    lanes: lanes::Lanes,
    catalog_server: CatalogServer,
    leadership_check: tokio::sync::Mutex<Option<catalog::LeadershipCheck>>,
    stopped: CancellationToken,
    /// When the election timer was last reset, for example by a message from the leader or by granting a vote.
    election_timer_start: Mutex<Instant>,
    /// The sets whose election this name server may have missed while it has no leader. See `routes.rs`.
    sets_with_uncertain_master: ArcSwap<BTreeSet<String>>,
    /// Whether peers have order configurations that this name server has not replicated yet.
    lacks_order_configs: AtomicBool,
    /// Whether a leader has sent entries or a heartbeat since the start.
    has_had_leader: AtomicBool,
    rejoin_reason: watch::Sender<Option<renewal::RejoinReason>>,
    membership_problem: Mutex<Option<String>>,
    ending: watch::Sender<Option<Ending>>,
}

impl Consensus {
    /// Opens the log in its folder. `checks_access` says whether access control is on. Must be called inside a tokio
    /// runtime.
    ///
    /// # Errors
    /// [`LogError`].
    pub(crate) fn open(
        id: ServerId,
        peers: Peers,
        config: &NamesrvConfig,
        machine: Machine,
        brokers: Brokers,
        checks_access: bool,
    ) -> Result<Arc<Self>, LogError> {
        if let Some(advice) = peers.advice() {
            tracing::warn!("{advice}");
        }
        let path = config.controller_store_path.join(id.to_string());
        let folder = match machine.folder {
            Some(folder) => folder,
            None => Arc::new(open_real_folder(&path)?),
        };
        let is_alone = peers.ids().count() == 1;
        let if_damaged = if is_alone {
            IfDamaged::Refuse
        } else {
            IfDamaged::Rejoin
        };
        let log = Arc::new(Log::open(folder, path.clone(), id.0, if_damaged)?);
        if !checks_access && log.read(log::Content::needs_access_control) {
            let remark = "its catalog may hold passwords, but access control is off: set aclEnable=true, or give \
                          minimq its earlier settings. To do without access control, switch it off at the brokers, \
                          remove this folder at every name server, and rebuild the catalog with `mqadmin cluster \
                          init`";
            let source = std::io::Error::new(std::io::ErrorKind::PermissionDenied, remark);
            return Err(LogError::Io { path, source });
        }
        let (raft_id, identity) = log
            .read(|content| content.owner.clone())
            .unwrap_or_default();
        let peers = Arc::new(peers);
        Ok(Arc::new(Self {
            id,
            raft_id,
            identity,
            run_id: fastrand::u64(..),
            state_machine: StateMachine::new(log.clone()),
            network: Network::new(machine.client, peers.clone()),
            peers,
            log,
            raft: OnceLock::new(),
            heartbeat_received: tokio::sync::Notify::new(),
            brokers: Mutex::new(brokers),
            allows_unclean_election: config.enable_elect_unclean_master,
            started: Instant::now(),
            lanes: lanes::Lanes::new(),
            catalog_server: CatalogServer::new(checks_access),
            leadership_check: tokio::sync::Mutex::default(),
            stopped: CancellationToken::new(),
            election_timer_start: Mutex::new(Instant::now()),
            sets_with_uncertain_master: ArcSwap::default(),
            lacks_order_configs: AtomicBool::new(false),
            has_had_leader: AtomicBool::new(false),
            rejoin_reason: watch::Sender::new(None),
            membership_problem: Mutex::default(),
            ending: watch::Sender::new(None),
        }))
    }

    /// Monotonic time since the start, for heartbeat timestamps.
    fn now_ms(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    pub(crate) fn applied_sets(&self) -> state::Sets {
        self.state_machine.read(Clone::clone)
    }

    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.state_machine.last_applied().map(|id| id.index)
    }

    /// Why this member has left the group by itself, if it has. This `Consensus` never resumes: after a failed write,
    /// for example, only a restart can determine what is on disk.
    pub(crate) fn ending(&self) -> Option<Ending> {
        self.ending.borrow().clone()
    }

    /// A message for operators while Raft is blocked by a full disk.
    pub(crate) fn disk_full_problem(&self) -> Option<String> {
        self.log.disk_space.problem()
    }

    /// Returns Raft, or the reason why it cannot answer requests.
    fn working_raft(&self) -> Result<&Raft<Types>, String> {
        match self.disk_full_problem() {
            Some(_) => Err(format!("the disk of {} is full", self.id)),
            None => self
                .raft
                .get()
                .ok_or_else(|| format!("{} is starting", self.id)),
        }
    }

    /// Waits until this member has [stopped permanently](Self::ending).
    pub(crate) async fn ended(&self) -> Ending {
        // `self` owns the sender, so this cannot fail.
        let _ = self.ending.subscribe().wait_for(Option::is_some).await;
        self.ending()
            .unwrap_or_else(|| Ending::storage_failure("it has stopped"))
    }

    /// Stops this member. The rest of the group continues.
    pub(crate) async fn stop(&self) {
        self.stopped.cancel();
        self.log.disk_space.stop_waiting();
        if let Some(raft) = self.raft.get()
            && let Err(error) = raft.shutdown().await
        {
            tracing::error!("the agreement of name servers did not end well: {error}");
        }
    }
}

fn open_real_folder(path: &Path) -> Result<RealFolder, LogError> {
    RealFolder::open(path).map_err(|source| {
        let path = path.to_owned();
        match source.kind() {
            std::io::ErrorKind::WouldBlock => LogError::InUse { path },
            _ => LogError::Io { path, source },
        }
    })
}

pub(crate) fn client(config: &NamesrvConfig) -> Result<Client, minimq_remoting::TlsError> {
    let signer = match (&config.access_key, &config.secret_key) {
        (Some(access_key), Some(secret_key)) => {
            let account = Credentials::new(access_key.clone(), secret_key);
            Some(Arc::new(account) as Arc<dyn RequestSigner>)
        }
        _ => None,
    };
    Client::new(ClientConfig {
        connect_timeout: Duration::from_secs(1),
        silence: Duration::from_secs(5),
        signer,
        tls: config.client_tls(),
        ..ClientConfig::default()
    })
}

/// openraft's settings; times are in ms. Its own election timer is disabled, because [`campaign`] starts the elections.
/// So `election_timeout_min` only limits the time for a vote request, and `election_timeout_max` is how long a follower
/// refuses to vote after a leader's heartbeat.
fn raft_config() -> openraft::Config {
    openraft::Config {
        cluster_name: "name servers".to_owned(),
        heartbeat_interval: 500,
        enable_elect: false,
        election_timeout_min: 900,
        election_timeout_max: 1_000,
        install_snapshot_timeout: 10_000,
        // Keeps one append request far below the maximum frame size.
        max_payload_entries: 64,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(1_000),
        max_in_snapshot_log_to_keep: 200,
        replication_lag_threshold: 2_000,
        ..openraft::Config::default()
    }
}
