//! Starts and stops a name server, and runs its periodic tasks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dashmap::DashMap;
use minimq_common::acl::{AccessControl, AclFileError, UserSettings};
use minimq_common::atomic_file::AtomicFileError;
use minimq_common::clock::Clock;
use minimq_common::config::{Config, Invalid};
use minimq_common::monitoring::{Monitoring, Node};
use minimq_protocol::report::health::{Deployment, ProblemList};
use minimq_remoting::{Server, ServerConfig, ServerHandle};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use crate::blocking::in_thread;
use crate::config::NamesrvConfig;
use crate::consensus::machine::Machine;
use crate::consensus::{self, Brokers, Consensus, Ending, LogError};
use crate::handler::{Handler, OnUpdate, State, follow_catalog_users};
use crate::kv_config::KvConfig;
use crate::registry::{Registry, View};

const FIRST_SCAN_DELAY: Duration = Duration::from_secs(5);
const KV_LOG_DELAY_AND_INTERVAL: (Duration, Duration) =
    (Duration::from_secs(60), Duration::from_secs(600));
/// How often to move order configurations from the KV file to a catalog, once that catalog has their topics.
const ORDER_MIGRATION_INTERVAL: Duration = Duration::from_secs(2);
const ACL_RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// Why a name server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is wrong.
    #[error("{0}")]
    Config(#[from] Invalid),
    /// The file of the KV configuration cannot be used.
    #[error("kvConfigPath: {0}")]
    Kv(#[from] AtomicFileError),
    /// The ACL file cannot be used.
    #[error("aclFile: {0}")]
    Accounts(#[from] AclFileError),
    /// The Raft log cannot be used.
    #[error("controllerStorePath: {0}")]
    Consensus(#[from] LogError),
    /// The port or a TLS file cannot be used.
    #[error("{0}")]
    Listen(io::Error),
}

/// The name server; see [`NameServer::start`].
#[derive(Debug, Clone, Copy)]
pub struct NameServer;

/// A handle to a running name server. Dropping the handle does not stop the server.
pub struct Running {
    server: ServerHandle,
    state: Arc<State>,
    stop: CancellationToken,
    monitoring: Option<Monitoring>,
}

/// Extra inputs for a name server that runs inside `minimq node`.
#[derive(Debug, Clone)]
pub struct InNode {
    /// The expected number of brokers in a set. A set's first master is elected as soon as that many have sent a
    /// heartbeat.
    pub set_size: usize,
    /// What keeps the node from being ready.
    pub problems: watch::Receiver<ProblemList>,
}

/// Options, beyond the configuration keys, for a program that embeds a name server.
pub struct Embedding {
    /// Called when a request has changed settings.
    pub on_update: OnUpdate,
    /// Elections count a broker as lost when it has been silent for this long.
    pub heartbeat_timeout_ms: i64,
    /// The user accounts of a broker on this machine, against which the name server authorizes requests. The name
    /// server's own account counts as an admin.
    pub users: Option<UserSettings>,
    /// Set if the name server runs inside `minimq node`.
    pub node: Option<InNode>,
    /// Describes the enclosing `minimq node` process and its peers, so that tools can tell the operator which peers do
    /// not answer.
    pub deployment: Option<Deployment>,
}

impl Default for Embedding {
    fn default() -> Self {
        Self {
            on_update: Box::new(|_, _| ()),
            heartbeat_timeout_ms: crate::consensus::HEARTBEAT_TIMEOUT_MS,
            users: None,
            node: None,
            deployment: None,
        }
    }
}

impl NameServer {
    /// Reads the KV configuration, binds the port and accepts connections. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start(config: Arc<Config<NamesrvConfig>>) -> Result<Running, StartError> {
        Self::start_embedded(config, Embedding::default())
    }

    /// Starts a name server inside another program.
    ///
    /// # Errors
    /// [`StartError`].
    pub fn start_embedded(
        config: Arc<Config<NamesrvConfig>>,
        embedding: Embedding,
    ) -> Result<Running, StartError> {
        let config_values = config.to_arc();
        let simulated_machine = None;
        let state = State::open(config, embedding, simulated_machine)?;
        let server_config = ServerConfig {
            addrs: vec![config_values.listen_addr()],
            limits: config_values.limits(),
            tls: config_values.tls(),
        };
        let handler = Arc::new(Handler(state.clone()));
        let server = Server::bind(server_config, handler).map_err(StartError::Listen)?;
        let listen_addr = server.local_addrs().first();
        let node = Node {
            cluster: None,
            kind: "nameserver",
            id: listen_addr.map(ToString::to_string).unwrap_or_default(),
        };
        let monitoring = Monitoring::of_server(
            &server,
            &state,
            &config_values.monitoring,
            config_values.metrics_port,
            node,
        )
        .map_err(|error| StartError::Listen(io::Error::other(error)))?;
        let running = Running {
            monitoring,
            server: server.spawn(),
            state,
            stop: CancellationToken::new(),
        };
        running.warn_about_acl_settings();
        running.state.spawn_tasks(&running.stop);
        if let Some(access) = &running.state.access {
            tokio::spawn(
                access
                    .clone()
                    .watch(ACL_RELOAD_INTERVAL, running.stop.clone()),
            );
        }
        Ok(running)
    }
}

impl Running {
    /// The address on which the name server listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.server.local_addr()
    }

    /// The address for metrics, if they are served.
    pub fn metrics_addr(&self) -> Option<SocketAddr> {
        self.monitoring.as_ref().map(Monitoring::address)
    }

    /// The registered brokers and topics.
    pub fn view(&self) -> &Arc<View> {
        &self.state.view
    }

    /// Whether the broker at this address is registered, with its topics.
    pub fn knows(&self, broker: &str) -> bool {
        self.state.registry.lock().is_live(broker)
    }

    /// The number of open connections.
    pub fn connection_count(&self) -> usize {
        self.server.connection_count()
    }

    /// Waits until this name server can no longer take part in elections and must be restarted. Returns the reason.
    pub async fn ended(&self) -> Ending {
        match &self.state.consensus {
            Some(consensus) => consensus.ended().await,
            None => std::future::pending().await,
        }
    }

    /// Why this name server cannot take part in elections at the moment, or `None` if it can.
    pub fn why_no_vote(&self) -> Option<String> {
        let consensus = self.state.consensus.as_ref()?;
        let fallback_reason = match (consensus.leader(), consensus.is_voter()) {
            (Some(_), true) if self.state.is_warming_up() => "it waits for the masters to register",
            (Some(_), true) => return None,
            (Some(_), false) => "it is joining the other name servers",
            (None, _) => "the name servers have no leader",
        };
        Some(
            consensus
                .disk_full_problem()
                .or_else(|| consensus.membership_problem())
                .unwrap_or_else(|| fallback_reason.to_owned()),
        )
    }

    /// Whether this name server's routes include the master of `set`, and the set's queues of `topic` if one is given.
    /// For an inactive set, the master alone is enough.
    pub fn routes_to(&self, cluster: &str, set: &str, topic: Option<&str>) -> bool {
        let view = &self.state.view;
        let has_queues = |topic| {
            view.route(topic)
                .is_some_and(|route| route.queue_of(set).is_some())
        };
        view.has_master(set)
            && (topic.is_none_or(has_queues) || self.state.catalogs().is_inactive(cluster, set))
    }

    /// Whether this name server knows of a catalog for the cluster.
    pub fn has_catalog(&self, cluster: &str) -> bool {
        let consensus = self.state.consensus.as_ref();
        consensus.is_some_and(|consensus| consensus.clusters_with_catalog().contains(cluster))
    }

    /// Stops accepting, gives open requests up to `drain` to end, and closes all connections. Returns how many
    /// connections were closed with open requests.
    pub async fn stop(&self, drain: Duration) -> usize {
        self.state.stopping.store(true, Ordering::Relaxed);
        self.stop.cancel();
        if let Some(consensus) = &self.state.consensus {
            consensus.stop().await;
        }
        self.server.shutdown(drain).await
    }

    fn warn_about_acl_settings(&self) {
        if let Some(access) = &self.state.access
            && access.is_empty()
            && !self.state.has_broker_users
        {
            tracing::warn!(
                "aclFile has no accounts: nobody can register a broker or change anything"
            );
        }
    }
}

fn real_disk_and_network(config: &NamesrvConfig) -> Result<Machine, StartError> {
    let client =
        consensus::client(config).map_err(|error| StartError::Listen(io::Error::other(error)))?;
    Ok(Machine {
        client,
        folder: None,
    })
}

impl State {
    /// Reads the name server's files. A simulation passes `simulated` to replace the disk and network that Raft uses.
    pub(crate) fn open(
        config: Arc<Config<NamesrvConfig>>,
        embedding: Embedding,
        simulated: Option<Machine>,
    ) -> Result<Arc<Self>, StartError> {
        let Embedding {
            on_update,
            heartbeat_timeout_ms,
            users,
            node,
            deployment,
        } = embedding;
        let set_size = node.as_ref().map(|node| node.set_size);
        let config_values = config.to_arc();
        let max_kv_bytes =
            usize::try_from(config_values.max_kv_config_size.0).unwrap_or(usize::MAX);
        let kv = KvConfig::load(config_values.kv_config_path.clone(), max_kv_bytes)?;
        // The accounts of a broker in the same process protect this name server too.
        let has_broker_users = users.is_some();
        let access = if config_values.acl_enable || has_broker_users {
            let settings = crate::handler::access_settings(&config_values);
            Some(Arc::new(AccessControl::open_kinds(
                settings,
                config_values.acl_enable,
                users,
                Clock::system(),
            )?))
        } else {
            None
        };
        let consensus = match config_values.peers()? {
            Some((id, peers)) => {
                let machine = match simulated {
                    Some(machine) => machine,
                    None => real_disk_and_network(&config_values)?,
                };
                let checks_access = access.is_some();
                Some(Consensus::open(
                    id,
                    peers,
                    &config_values,
                    machine,
                    Brokers::with_heartbeat_timeout(heartbeat_timeout_ms).with_set_size(set_size),
                    checks_access,
                )?)
            }
            None => None,
        };
        let registry = Registry::new(config_values.rules());
        Ok(Arc::new(Self {
            view: registry.view().clone(),
            registry: Mutex::new(registry),
            kv,
            access,
            has_broker_users,
            deployment,
            node_problems: node.map(|node| node.problems),
            consensus,
            proxies: Mutex::default(),
            fingerprints: Default::default(),
            master_addresses: Default::default(),
            access_addresses: Default::default(),
            open_sets: Default::default(),
            heard_sets: Default::default(),
            order_lock: Mutex::default(),
            broker_connections: DashMap::new(),
            running_permits: Semaphore::new(config_values.max_slow_requests),
            waiting_permits: Semaphore::new(config_values.max_waiting_requests),
            started: Instant::now(),
            stopping: AtomicBool::new(false),
            on_update,
            config,
        }))
    }

    pub(crate) fn spawn_tasks(self: &Arc<Self>, stop: &CancellationToken) {
        let period = Duration::from_millis(self.config.get().scan_not_active_broker_interval);
        self.spawn_periodic(
            stop,
            (FIRST_SCAN_DELAY.min(period), period),
            Self::remove_silent_brokers,
        );
        self.spawn_periodic(stop, KV_LOG_DELAY_AND_INTERVAL, |state| state.kv.log());
        let user_sync = follow_catalog_users(self.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(user_sync));
        if let Some(consensus) = &self.consensus {
            let delay_and_period = (ORDER_MIGRATION_INTERVAL, ORDER_MIGRATION_INTERVAL);
            self.spawn_periodic(stop, delay_and_period, Self::migrate_orders_to_catalog);
            tokio::spawn(consensus.clone().run(stop.clone()));
        }
    }

    /// Runs `work` regularly on a thread that may block, until the server stops.
    fn spawn_periodic(
        self: &Arc<Self>,
        stop: &CancellationToken,
        (initial_delay, period): (Duration, Duration),
        work: fn(&Self),
    ) {
        let state = self.clone();
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            let mut ticks = tokio::time::interval_at(Instant::now() + initial_delay, period);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                let state = state.clone();
                if in_thread(move || work(&state)).await.is_err() {
                    tracing::error!("a regular task failed; it will run again at its next time");
                }
            }
        }));
    }
}

impl std::fmt::Debug for Running {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Running")
            .field("local_addr", &self.local_addr())
            .finish_non_exhaustive()
    }
}
