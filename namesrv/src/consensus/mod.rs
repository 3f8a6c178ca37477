//! Name servers that agree on who is master of each broker set (`enableControllerInNamesrv`). They elect a leader among
//! themselves by Raft. Brokers with `enableControllerMode` report to all of them, and the leader elects a new master when one
//! is lost.
//!
//! * [`state`]: what they agree on · `decide`: who becomes master · `suspicion`, `sickness`: when that happens early
//! * `heard`: what brokers report · `news`: what the leader changes because of that
//! * `log` on a `disk`, `storage`: what a name server must not forget, and how openraft writes it · `room`: a full disk
//! * `network`: requests to other name servers · `formation`: who takes part · `answers`: requests from others
//! * `renewal`: how a name server that has lost its log joins again · `foreign`: why one with the log of another group stops
//! * `campaign`: when this name server asks to lead · `routes`: when its routes cannot be trusted
//! * `payload`: what the log carries · `catalog`: how the catalogs of clusters use it
//!
//! Nothing outside of this folder knows openraft.

mod answers;
mod campaign;
mod catalog;
mod decide;
mod disk;
#[cfg(test)]
mod fixtures;
mod foreign;
mod formation;
mod heard;
mod log;
mod network;
mod news;
mod payload;
pub mod peers;
mod renewal;
mod room;
mod routes;
mod sickness;
pub mod state;
mod storage;
mod suspicion;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use minimq_remoting::{Client, ClientConfig, Credentials, RequestSigner};
use openraft::{Raft, SnapshotPolicy};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use decide::SILENCE_MS;
pub use heard::{Brokers, Refused};
pub use log::LogError;
pub use network::{Greeting, GreetingError, greet};

use crate::catalog::CatalogServer;
use crate::config::NamesrvConfig;
use disk::RealFolder;
use log::{IfCorrupt, Log};
use network::Network;
use peers::{Peers, ServerId};
use storage::Machine;

openraft::declare_raft_types!(
    /// The types of the name servers' log.
    pub(crate) Types:
        D = payload::AnyCommand,
        R = Result<(), payload::NotApplied>,
        NodeId = u64,
        Node = Server,
        SnapshotData = payload::Agreed,
);

/// A member of the Raft group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Server {
    /// A random id, created with the log. It changes if the name server loses its log.
    store: String,
}

impl Server {
    fn new() -> Self {
        Self {
            store: format!("{:016x}", fastrand::u64(..)),
        }
    }
}

/// Why a name server takes no part in the group any more. Each has a message for the operator.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ending {
    /// It needs an operator.
    #[error("{0}")]
    Failed(String),
    /// It has begun a new log, and only needs a new start.
    #[error("{0}")]
    Renewed(String),
}

impl Ending {
    fn of_store(reason: impl std::fmt::Display) -> Self {
        Self::Failed(format!(
            "this name server cannot take part in elections until it is started again; check its controllerStorePath: {reason}"
        ))
    }
}

/// Maximum number of concurrent requests from other servers.
const TURNS: usize = 64;

/// This name server's member of the Raft group.
pub(crate) struct Consensus {
    id: ServerId,
    /// Its id in Raft.
    member: u64,
    own: Server,
    /// Distinguishes this process from others with the same id.
    run: u64,
    peers: Arc<Peers>,
    log: Arc<Log>,
    machine: Machine,
    network: Network,
    /// Set when it is certain that no other process has this id.
    raft: OnceLock<Raft<Types>>,
    brokers: Mutex<Brokers>,
    has_report: tokio::sync::Notify,
    /// `enableElectUncleanMaster`.
    unclean: bool,
    started: Instant,
    turns: Arc<Semaphore>,
    /// Reads of a catalog cause heartbeats. While the disk is slow, those must not take the turns of votes and reports.
    append_turns: Arc<Semaphore>,
    catalog_server: CatalogServer,
    confirmation: tokio::sync::Mutex<Option<catalog::Confirmation>>,
    stopped: CancellationToken,
    /// When a leader was last heard, or a candidate got this name server's vote.
    led_at: Mutex<Instant>,
    /// The broker sets that may have another master than this name server knows.
    in_doubt: ArcSwap<BTreeSet<String>>,
    /// Other name servers have order configurations, and this one has no catalog yet.
    lacks_orders: AtomicBool,
    /// Whether a leader has sent entries or a heartbeat since the start.
    has_had_leader: AtomicBool,
    unfit: watch::Sender<Option<renewal::Unfit>>,
    /// What keeps the group's members from matching the list of peers.
    formation_problem: Mutex<Option<String>>,
    ending: watch::Sender<Option<Ending>>,
}

impl Consensus {
    /// Opens the log in its folder. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// [`LogError`].
    pub(crate) fn open(
        id: ServerId,
        peers: Peers,
        keys: &NamesrvConfig,
        client: Client,
        brokers: Brokers,
        checks_access: bool,
    ) -> Result<Arc<Self>, LogError> {
        if let Some(advice) = peers.advice() {
            tracing::warn!("{advice}");
        }
        let path = keys.controller_store_path.join(id.to_string());
        let real = RealFolder::open(&path).map_err(|source| match source.kind() {
            std::io::ErrorKind::WouldBlock => LogError::InUse { path: path.clone() },
            _ => LogError::Io {
                path: path.clone(),
                source,
            },
        })?;
        let if_corrupt = match peers.ids().count() {
            1 => IfCorrupt::Refuse,
            _ => IfCorrupt::Rejoin,
        };
        let log = Arc::new(Log::open(Box::new(real), path.clone(), id.0, if_corrupt)?);
        if !checks_access && log.read(log::Content::needs_access_control) {
            let remark = "its catalog may hold passwords, but access control is off: set aclEnable=true, or give minimq its \
                          earlier settings. To do without access control, switch it off at the brokers, remove this folder \
                          at every name server, and rebuild the catalog with `mqadmin cluster init`";
            let source = std::io::Error::new(std::io::ErrorKind::PermissionDenied, remark);
            return Err(LogError::Io { path, source });
        }
        let (member, own) = log
            .read(|content| content.owner.clone())
            .unwrap_or_default();
        let peers = Arc::new(peers);
        Ok(Arc::new(Self {
            id,
            member,
            own,
            run: fastrand::u64(..),
            machine: Machine::new(log.clone()),
            network: Network::new(client, peers.clone()),
            peers,
            log,
            raft: OnceLock::new(),
            has_report: tokio::sync::Notify::new(),
            brokers: Mutex::new(brokers),
            unclean: keys.enable_elect_unclean_master,
            started: Instant::now(),
            turns: Arc::new(Semaphore::new(TURNS)),
            append_turns: Arc::new(Semaphore::new(TURNS)),
            catalog_server: CatalogServer::new(checks_access),
            confirmation: tokio::sync::Mutex::default(),
            stopped: CancellationToken::new(),
            led_at: Mutex::new(Instant::now()),
            in_doubt: ArcSwap::default(),
            lacks_orders: AtomicBool::new(false),
            has_had_leader: AtomicBool::new(false),
            unfit: watch::Sender::new(None),
            formation_problem: Mutex::default(),
            ending: watch::Sender::new(None),
        }))
    }

    /// Monotonic time for [`heard`].
    fn now_ms(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    /// Why this member has ended for good. After a failed write only a new start finds out what is on disk.
    pub(crate) fn ending(&self) -> Option<Ending> {
        self.ending.borrow().clone()
    }

    /// Says so while the disk is full, and Raft waits for it.
    pub(crate) fn lack_of_room(&self) -> Option<String> {
        self.log.room.problem()
    }

    /// Raft, if it answers requests. Otherwise the reason.
    fn working_raft(&self) -> Result<&Raft<Types>, String> {
        match self.lack_of_room() {
            Some(_) => Err(format!("the disk of {} is full", self.id)),
            None => self
                .raft
                .get()
                .ok_or_else(|| format!("{} is starting", self.id)),
        }
    }

    /// Waits for its [end](Self::ending).
    pub(crate) async fn ended(&self) -> Ending {
        // `self` owns the sender, so this cannot fail.
        let _ = self.ending.subscribe().wait_for(Option::is_some).await;
        self.ending()
            .unwrap_or_else(|| Ending::of_store("it has stopped"))
    }

    /// Stops this member. The rest of the group continues.
    pub(crate) async fn stop(&self) {
        self.stopped.cancel();
        self.log.room.stop_waiting();
        if let Some(raft) = self.raft.get()
            && let Err(error) = raft.shutdown().await
        {
            tracing::error!("the agreement of name servers did not end well: {error}");
        }
    }
}

/// The client that reaches the other name servers, with this one's own TLS settings and account.
pub(crate) fn client(keys: &NamesrvConfig) -> Result<Client, minimq_remoting::TlsError> {
    let signer = match (&keys.access_key, &keys.secret_key) {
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
        tls: keys.client_tls(),
        ..ClientConfig::default()
    })
}

/// Times in ms. Elections begin in [`campaign`]. To openraft, `election_timeout_min` is then only the time for a vote, and
/// `election_timeout_max` how long a follower refuses votes after a heartbeat.
fn timing() -> openraft::Config {
    openraft::Config {
        cluster_name: "name servers".to_owned(),
        heartbeat_interval: 500,
        enable_elect: false,
        election_timeout_min: 900,
        election_timeout_max: 1_000,
        install_snapshot_timeout: 10_000,
        // What one request carries stays far below the size of a frame.
        max_payload_entries: 64,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(1_000),
        max_in_snapshot_log_to_keep: 200,
        replication_lag_threshold: 2_000,
        ..openraft::Config::default()
    }
}
