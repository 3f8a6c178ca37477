//! Starts and stops a filter server, and spawns its periodic tasks.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use minimq_common::acl::{AccessControl, AclFileError};
use minimq_common::clock::Clock;
use minimq_common::config::{Config, Invalid};
use minimq_common::monitoring::{Monitoring, Node};
use minimq_filter_engine::{CompileError, Engine};
use minimq_protocol::body::FilterServerStats;
use minimq_remoting::{
    Client, ClientConfig, LocalServer, Server, ServerConfig, ServerHandle, TlsError,
};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::batch::BatchRunner;
use crate::compiler::Compiler;
use crate::config::{FiltersrvConfig, check_broker};
use crate::deployed::BrokerRequests;
use crate::filter_registry::FilterRegistry;
use crate::flow::{FlowControl, FlowLimits};
use crate::handler::Handler;
use crate::loaded::LoadedFilters;
use crate::registration::{Registration, signer};
use crate::repository::Repository;
use crate::state::State;
use crate::upload;

const STATS_LOG_INTERVAL: Duration = Duration::from_secs(60);
const ACL_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long open requests may take to finish after the server has stopped accepting new ones.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a filter server did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A setting is wrong.
    #[error("{0}")]
    Config(#[from] Invalid),
    /// The server would listen on loopback, but its broker is on another machine.
    #[error("{0}")]
    Unreachable(String),
    /// The ACL file cannot be used.
    #[error("aclFile: {0}")]
    Accounts(#[from] AclFileError),
    /// The WebAssembly engine cannot be started.
    #[error("the WebAssembly engine does not start: {0}")]
    Engine(#[from] CompileError),
    /// The TLS certificates cannot be used.
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
    /// The port, a TLS file or a thread is not available.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// The filter server. See [`FilterServer::start`].
#[derive(Debug, Clone, Copy)]
pub struct FilterServer;

/// A running filter server. Dropping this handle does not stop the server.
pub struct Running {
    server: ServerHandle,
    state: Arc<State>,
    stop_registration: CancellationToken,
    registration_task: tokio::task::JoinHandle<()>,
    monitoring: Option<Monitoring>,
    _local_redirect: Arc<LocalServer>,
}

impl FilterServer {
    /// Binds the port, accepts connections, and registers with the broker as soon as it can be reached. Must be
    /// called inside a tokio runtime.
    ///
    /// # Errors
    /// [`StartError`]. It is not an error if the broker cannot be reached.
    pub fn start(config: &Config<FiltersrvConfig>) -> Result<Running, StartError> {
        check_broker(config).map_err(StartError::Unreachable)?;
        let settings = config.to_arc();
        let users = settings.user_settings()?;
        let access = if settings.acl_enable || users.is_some() {
            Some(Arc::new(AccessControl::open_kinds(
                settings.acl(),
                settings.acl_enable,
                users,
                Clock::system(),
            )?))
        } else {
            None
        };
        let engine = Engine::new(settings.engine())?;
        let compiler = Compiler::start(engine.clone(), settings.max_compile_queue)?;
        let client_config = || ClientConfig {
            signer: signer(&settings),
            tls: settings.client_tls(),
            ..ClientConfig::default()
        };
        let requests = Arc::new(BrokerRequests::default());
        let registration_client = Client::with_requests(client_config(), requests.clone())?;
        // A server that does not check its clients must not lend them its account.
        let pull_client = Client::new(ClientConfig {
            signer: signer(&settings).filter(|_| access.is_some()),
            ..client_config()
        })?;
        let to_usize =
            |size: minimq_common::config::ByteSize| usize::try_from(size.0).unwrap_or(usize::MAX);
        let limits = FlowLimits {
            pulls_per_group: settings.max_pulls_per_group,
            pulls: settings.max_pulls,
            bytes_per_group: to_usize(settings.max_pulled_bytes_per_group),
            bytes: to_usize(settings.max_pulled_bytes),
        };
        let batch_timeout = Duration::from_millis(settings.filter_batch_timeout);
        let repository = if settings.client_upload_filter_class_enable {
            None
        } else {
            Some(Arc::new(Repository::new(&settings)?))
        };
        let state = Arc::new(State {
            registration: Arc::new(Registration::new(config, registration_client)),
            batches: BatchRunner::new(settings.threads(), settings.error_policy()?, batch_timeout),
            registry: Mutex::new(FilterRegistry::new(settings.max_filters)),
            deployed: LoadedFilters::default(),
            uploaded: Notify::new(),
            upload_permits: Arc::new(Semaphore::new(upload::TOTAL_PERMITS)),
            flow: FlowControl::new(limits),
            client: pull_client,
            class_registered: Notify::new(),
            stop: CancellationToken::new(),
            access,
            engine,
            compiler,
            config: settings.clone(),
        });
        requests.set_state(&state);
        let server_config = ServerConfig {
            addrs: vec![settings.listen_addr()],
            limits: settings.limits(),
            tls: settings.tls(),
        };
        let server = Server::bind(server_config, Arc::new(Handler(state.clone())))?;
        // The kernel may have chosen the port, so the address for consumers is only known now.
        let port = server.local_addrs().first().map_or(0, SocketAddr::port);
        state.registration.set_address(settings.advertised(port));
        let node = Node {
            cluster: None,
            kind: "filtersrv",
            id: state.registration.address().to_owned(),
        };
        let monitoring = Monitoring::of_server(
            &server,
            &state,
            &settings.monitoring,
            settings.metrics_port,
            node,
        )
        .map_err(io::Error::other)?;
        let server = server.spawn();
        state.spawn_tasks(repository);
        let stop_registration = CancellationToken::new();
        let registration_task =
            tokio::spawn(state.registration.clone().run(stop_registration.clone()));
        let running = Running {
            _local_redirect: state.register_local_redirect(server.local_addr()),
            server,
            state,
            stop_registration,
            registration_task,
            monitoring,
        };
        running.warn_about_access_control();
        Ok(running)
    }
}

impl State {
    /// Redirects the other roles in this process from the advertised address to the listening socket, until the
    /// returned value is dropped. The advertised address may work only from outside, as behind NAT.
    fn register_local_redirect(&self, listening: SocketAddr) -> Arc<LocalServer> {
        let advertised = self.registration.address().to_owned();
        let ip = advertised.parse::<SocketAddr>().ok().map(|addr| addr.ip());
        // The other roles would normally connect through loopback, to which access rules may grant extra rights. So
        // with access control they use the advertised IP, provided that this machine has it.
        let acl_ip = ip.filter(|_| self.access.is_some());
        LocalServer::register(listening, acl_ip, move |address| address == advertised)
    }

    fn spawn_tasks(self: &Arc<Self>, repository: Option<Arc<Repository>>) {
        if let Some(access) = &self.access {
            tokio::spawn(access.clone().watch(ACL_POLL_INTERVAL, self.stop.clone()));
        }
        if let Some(repository) = repository {
            tokio::spawn(repository.run(self.clone()));
        }
        let state = self.clone();
        tokio::spawn(async move {
            state
                .stop
                .run_until_cancelled(state.expire_filters_periodically())
                .await
        });
        let state = self.clone();
        tokio::spawn(async move {
            state
                .stop
                .run_until_cancelled(state.log_stats_periodically())
                .await
        });
    }

    async fn expire_filters_periodically(&self) {
        let expiry = Duration::from_millis(self.config.filter_expiry);
        let period = (expiry / 4).clamp(Duration::from_millis(25), Duration::from_secs(15));
        loop {
            tokio::time::sleep(period).await;
            self.deployed.remove_idle(expiry);
            for filter in self.registry.lock().expire(expiry, Instant::now()) {
                tracing::info!(
                    key = %filter.key,
                    class = %filter.class_name,
                    hash = %filter.hash(),
                    "filter unused, forgotten"
                );
            }
        }
    }

    async fn log_stats_periodically(&self) {
        loop {
            tokio::time::sleep(STATS_LOG_INTERVAL).await;
            let list = self.registry.lock().list();
            for (filter, uploaders) in list {
                filter.log_stats_if_changed(uploaders, Instant::now());
            }
        }
    }
}

impl Running {
    /// The address on which the server listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.server.local_addr()
    }

    /// The address that the broker and consumers get.
    pub fn advertised(&self) -> &str {
        self.state.registration.address()
    }

    /// The address for metrics, if they are served.
    pub fn metrics_addr(&self) -> Option<SocketAddr> {
        self.monitoring.as_ref().map(Monitoring::address)
    }

    /// Waits for the first registration with the broker. After that the server can handle pulls.
    pub async fn registered(&self) {
        self.state.registration.wait_until_registered().await;
    }

    /// The statistics of all filters.
    pub fn figures(&self) -> FilterServerStats {
        self.state.statistics()
    }

    /// The number of open connections.
    pub fn connection_count(&self) -> usize {
        self.server.connection_count()
    }

    /// Unregisters from the broker, and goes on serving for `drain` or until all clients have disconnected. Then gives
    /// open requests time to end, and closes all connections. Returns how many connections were closed with open
    /// requests.
    pub async fn stop(self, drain: Duration) -> usize {
        self.stop_registration.cancel();
        let _ = self.registration_task.await;
        let deadline = tokio::time::Instant::now() + drain;
        while self.server.connection_count() > 0 && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(20).min(drain)).await;
        }
        self.state.stop.cancel();
        let aborted_connections = self.server.shutdown(SHUTDOWN_TIMEOUT).await;
        self.state.client.close_all();
        aborted_connections
    }

    fn warn_about_access_control(&self) {
        if self
            .state
            .access
            .as_ref()
            .is_some_and(|access| access.is_empty())
        {
            tracing::warn!(
                "aclFile has no accounts, and authConfigPath no users: nobody can upload filters or pull"
            );
        }
        if self.state.config.acl_enable && self.state.config.access_key.is_none() {
            tracing::warn!(
                "aclEnable=true without accessKey: a broker with access control refuses this filter server"
            );
        }
    }
}

impl std::fmt::Debug for Running {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Running")
            .field("local_addr", &self.local_addr())
            .finish_non_exhaustive()
    }
}
