//! Name servers that agree on who is master of each broker set (`enableControllerInNamesrv`). They elect a leader among
//! themselves by Raft. Brokers with `enableControllerMode` report to all of them, and the leader elects a new master when one
//! is lost.
//!
//! * [`state`]: what they agree on · `decide`: who becomes master · `suspicion`: when that happens early
//! * `heard`: what brokers report · `news`: what the leader changes because of that
//! * `log` on a `disk`, `storage`: what a name server must not forget, and how openraft writes it
//! * `network`: requests to other name servers · `formation`: who takes part · `answers`: requests from others
//! * `campaign`: when this name server asks to lead · `routes`: when its routes cannot be trusted
//! * `payload`: what the log carries · `catalog`: how the catalogs of clusters use it
//!
//! Nothing outside of this folder knows openraft.

mod answers;
mod campaign;
mod catalog;
mod decide;
mod disk;
mod formation;
mod heard;
mod log;
mod network;
mod news;
mod payload;
pub mod peers;
mod routes;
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

use crate::catalog::CatalogServer;
use crate::config::NamesrvConfig;
use disk::RealFolder;
use log::Log;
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

/// Maximum number of concurrent requests from other servers.
const TURNS: usize = 64;

/// This name server's member of the Raft group.
pub(crate) struct Consensus {
    id: ServerId,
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
    /// Why this name server takes no part any more.
    failure: watch::Sender<Option<String>>,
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
        silence_ms: i64,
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
        let log = Arc::new(Log::open(Box::new(real), path.clone(), id.0)?);
        if !checks_access && log.read(log::Content::needs_access_control) {
            let remark = "its catalog may hold passwords, but access control is off: set aclEnable=true, or give minimq its \
                          earlier settings. To do without access control, switch it off at the brokers, remove this folder \
                          at every name server, and rebuild the catalog with `mqadmin cluster init`";
            let source = std::io::Error::new(std::io::ErrorKind::PermissionDenied, remark);
            return Err(LogError::Io { path, source });
        }
        let own = log.read(|content| content.owner.clone());
        let peers = Arc::new(peers);
        Ok(Arc::new(Self {
            id,
            own: own.map(|(_, server)| server).unwrap_or_default(),
            run: fastrand::u64(..),
            machine: Machine::new(log.clone()),
            network: Network::new(client, peers.clone()),
            peers,
            log,
            raft: OnceLock::new(),
            has_report: tokio::sync::Notify::new(),
            brokers: Mutex::new(Brokers::with_silence(silence_ms)),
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
            failure: watch::Sender::new(None),
        }))
    }

    /// Monotonic time for [`heard`].
    fn now_ms(&self) -> i64 {
        i64::try_from(self.started.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    /// Why this member has ended for good. After a failed write only a new start finds out what is on disk.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.borrow().clone()
    }

    /// Waits for a [failure](Self::failure).
    pub(crate) async fn failed(&self) -> String {
        // `self` owns the sender, so this cannot fail.
        let _ = self.failure.subscribe().wait_for(Option::is_some).await;
        self.failure().unwrap_or_default()
    }

    /// Stops this member. The rest of the group continues.
    pub(crate) async fn stop(&self) {
        self.stopped.cancel();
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
