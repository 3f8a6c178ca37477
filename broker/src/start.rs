//! Starts and stops a broker.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::config::Config;
use minimq_common::monitoring::{Monitoring, Served};
use minimq_protocol::message::delay_level::DelayLevels;
use minimq_remoting::tls::Acceptor;
use minimq_remoting::{Latencies, ServerHandle};
use minimq_store::{RecoveryProgress, StoreError};

use crate::assembly::{Parts, RemoteOverrides, assemble};
use crate::base::{Environment, StartError, client_of};
use crate::config::BrokerConfig;
use crate::ha::{Role, RoleFiles};
use crate::listeners::{Listeners, identity};
use crate::metrics::StartupStatus;
use crate::opening::{Opened, Opener};
use crate::requests::access;
use crate::requests::outgoing::{AttachmentCheck, RemotePeers};
use crate::services::Broker;
use crate::{archiver, ha, metrics, start_check};

/// How long in-flight requests may take when the broker stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long sends may still wait for a slave while the broker stops. The server then gives a producer 2 s to read its
/// last answers. The sum must stay below `DRAIN_TIMEOUT`, or the connection is closed by force.
const SLAVE_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a master waits for the catalog before it first registers its topics.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(2);

/// A started broker: its state and its sockets.
pub struct Running {
    /// The state.
    pub broker: Arc<Broker>,
    server: ServerHandle,
    monitoring: Option<Monitoring>,
    _stop_on_drop: StopOnDrop,
    _users_lock: Option<ha::UsersFolderLock>,
}

/// Ends the background tasks if a broker is dropped without being stopped. Otherwise waiting threads would keep the
/// runtime from ending.
struct StopOnDrop(Arc<Broker>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stopping.cancel();
        self.0.slaves.close_all();
        self.0.waiting.stop_delivery();
    }
}

impl Broker {
    /// Opens the store, binds the sockets, registers with the name servers and serves. With `listenPort=0`, the main
    /// socket takes a free port, and RocketMQ's second client port (the VIP port) is not opened.
    pub async fn start(
        config: Config<BrokerConfig>,
        progress: impl FnMut(RecoveryProgress) + Send + 'static,
    ) -> Result<Running, StartError> {
        Self::start_in(config, Environment::default(), progress).await
    }

    /// Starts a broker with the clock, disk, timings and port of `environment`.
    pub async fn start_in(
        config: Config<BrokerConfig>,
        environment: Environment,
        progress: impl FnMut(RecoveryProgress) + Send + 'static,
    ) -> Result<Running, StartError> {
        Self::open_boxed(config, environment, Box::new(progress)).await
    }

    /// Boxes the future of `open`, to save compile time. A future is compiled in the crate that polls it, together with
    /// all tasks that it spawns. Without the box, each crate that starts a broker would compile most of this crate
    /// again.
    #[inline(never)]
    fn open_boxed(
        config: Config<BrokerConfig>,
        environment: Environment,
        progress: Box<dyn FnMut(RecoveryProgress) + Send>,
    ) -> Pin<Box<dyn Future<Output = Result<Running, StartError>> + Send>> {
        Box::pin(Self::open(config, environment, progress))
    }

    async fn open(
        config: Config<BrokerConfig>,
        environment: Environment,
        mut progress: Box<dyn FnMut(RecoveryProgress) + Send>,
    ) -> Result<Running, StartError> {
        config.get().check().map_err(StartError::Setting)?;
        start_check::check_name_servers(&config)?;
        start_check::refuse_to_expose_protected_store(&config)?;
        start_check::refuse_dledger(&config.get())?;
        archiver::refuse_unfinished_restore(&config.get())?;
        let archive_storage = archiver::open_storage(&config.get(), &environment)?;
        let slaves_tls = Acceptor::new(config.get().server_tls())?;
        let role_files = RoleFiles::open(&config.to_arc())
            .map_err(|error| StartError::Setting(error.to_string()))?;
        Role::apply_initial_role(&role_files, &config);
        let settings = config.to_arc();
        let delay_levels = DelayLevels::parse(&settings.store.message_delay_level)
            .map_err(|error| StartError::Setting(format!("messageDelayLevel: {error}")))?;
        // Serve metrics first, so that the progress of a long recovery is visible.
        let startup_status = Arc::new(StartupStatus::default());
        let monitoring = metrics::start_monitoring(&settings, startup_status.clone())
            .map_err(|error| StartError::Setting(error.to_string()))?;
        let progress = move |recovery| {
            startup_status.set_progress(recovery);
            progress(recovery);
        };
        let clock = environment.clock.clone();
        let (timings, port) = (environment.timings, environment.preferred_port);
        let node_problems = environment.node_problems.clone();
        let now_ms = clock.now_ms();
        let opened = open_store(settings.clone(), environment, progress).await?;
        let users_lock = ha::UsersFolderLock::acquire(&settings)?;
        let access = access::open(&settings, clock.clone())?;

        let listeners = Listeners::bind(&settings, port)?;
        let (ha_port, replication_listener) = ha::port::listen(&settings, listeners.port);
        let identity = identity(&settings, listeners.port, ha_port).await?;
        let parts = Parts {
            client: client_of(&settings)?,
            started_ms: now_ms,
            config,
            identity,
            clock,
            timings,
            delay_levels,
            opened,
            role_files,
            access,
            archive_storage,
        };
        let broker = assemble(parts, RemoteOverrides::default());
        if let Some(problems) = node_problems {
            broker.node_problems.get_or_init(|| problems);
        }
        if let Some(warning) = broker.role.warning(&broker.config) {
            tracing::warn!("{warning}");
        }
        let latencies = monitoring.is_some().then(Arc::<Latencies>::default);
        let peers = RemotePeers(broker.client.clone());
        let mut attachment_check = AttachmentCheck::new(broker.filters.clone(), peers);
        // Before serving, find out whether the cluster has a catalog, whether other sets have filter attachments that
        // this one lacks, and whether another broker has replaced this master.
        let ((), _, other_master) = tokio::join!(
            broker.catalog.probe(),
            attachment_check.compare(),
            broker.replication.pause_if_replaced()
        );
        prepare_to_serve(&broker, &listeners.addrs).await;
        let server = listeners.serve(&broker, &settings, latencies.clone())?;
        let stop_on_drop = StopOnDrop(broker.clone());
        start_role(&broker, other_master).await;
        broker.registration.changed();
        broker.start_tasks(attachment_check);
        match replication_listener {
            Ok(listener) => {
                _ = broker
                    .tasks
                    .spawn(broker.replication.clone().feed_slaves(listener, slaves_tls))
            }
            Err(reason) => broker.replication.report_no_slave_port(reason),
        }
        wait_for_cluster(&broker).await;
        if let (Some(monitoring), Some(latencies)) = (&monitoring, latencies) {
            monitoring.show(Served::new(&broker, latencies));
        }
        Ok(Running {
            monitoring,
            _stop_on_drop: stop_on_drop,
            _users_lock: users_lock,
            broker,
            server,
        })
    }
}

async fn open_store(
    settings: Arc<BrokerConfig>,
    environment: Environment,
    mut progress: impl FnMut(RecoveryProgress) + Send + 'static,
) -> Result<Opened, StartError> {
    let opened = tokio::task::spawn_blocking(move || {
        let mut opener = Opener {
            config: &settings,
            store_config: settings.store_config(),
            environment: &environment,
            peers: &RemotePeers(client_of(&settings)?),
            progress: &mut progress,
        };
        opener.open()
    });
    opened
        .await
        .map_err(|e| StartError::Setting(format!("opening the store failed: {e}")))?
}

async fn prepare_to_serve(broker: &Arc<Broker>, addrs: &[SocketAddr]) {
    // Another broker on this machine may use a port of `addrs` for replication. Ask it to release the port before this
    // broker's server listens.
    for addr in addrs {
        ha::port::request_release(*addr).await;
    }
    let journal_broker = broker.clone();
    // A master opens its journal and adds the system topics and groups. The periodic journal task reports a failure,
    // and retries.
    let _ =
        tokio::task::spawn_blocking(move || journal_broker.replication.maintain_journal()).await;
}

/// `other_master` is the broker that has replaced this master, if any.
async fn start_role(broker: &Broker, other_master: Option<String>) {
    if broker.config.get().is_slave() {
        broker.replication.start_following();
    }
    broker
        .tasks
        .spawn(broker.replication.clone().run_role_loop());
    // A replaced master refuses sends while it waits for its successor to make it a slave.
    if let Some(other) = other_master {
        broker.replication.wait_for_demotion(&other).await;
    }
}

/// Waits briefly for the catalog, the name servers and the other masters.
async fn wait_for_cluster(broker: &Broker) {
    if !broker.config.get().is_slave() {
        broker.catalog.wait_until_caught_up(CATALOG_TIMEOUT).await;
    }
    broker.registrar.wait_for_first_registration().await;
    // Until the other masters have said which consumer groups exist, this broker cannot recognise a new group, and
    // starts every group at the first message.
    let last_registration = broker.registration.registered.get();
    broker
        .positions
        .new_sets
        .wait_for_discovery(last_registration)
        .await;
}

impl Running {
    /// The address the main socket listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.server.local_addr()
    }

    /// The address for clients.
    pub fn advertised(&self) -> &str {
        &self.broker.identity.address
    }

    /// The server's sockets.
    pub fn server(&self) -> &ServerHandle {
        &self.server
    }

    /// Where metrics are served, if they are.
    pub fn metrics_addr(&self) -> Option<SocketAddr> {
        self.monitoring.as_ref().map(Monitoring::address)
    }

    /// Unregisters from the name servers, stops accepting connections, finishes the requests in flight, flushes the
    /// store and saves the tables.
    pub async fn stop(self) -> Result<(), StoreError> {
        let broker = self.broker;
        // Unless this is an internal restart, an elected master first hands its role to a slave, and keeps serving its
        // clients until they have the new route.
        if !broker.start_again.is_cancelled() {
            broker.replication.drain_clients().await;
        }
        // A slave notifies its master, so that sends stop waiting for it.
        broker.replication.leave_master().await;
        broker.stopping.cancel();
        broker.waiting.stop_delivery();
        // An elected broker steps down if it is still master, and tells the name servers that it leaves.
        broker.replication.leave_set().await;
        broker.registrar.unregister().await;
        broker.pulls.resume_all_polls();
        let force_closed = tokio::select! {
            force_closed = self.server.shutdown(DRAIN_TIMEOUT) => force_closed,
            never = broker.slaves.fail_sends_during_shutdown(SLAVE_DRAIN_TIMEOUT) => match never {},
        };
        if force_closed > 0 {
            tracing::warn!(
                connections = force_closed,
                "connections were closed before all their requests were answered; producers may send stored messages \
                 again"
            );
        }
        let journal_broker = broker.clone();
        // Persist the last offset commits. If this fails, consumers get their last messages again.
        let _ = tokio::task::spawn_blocking(move || {
            journal_broker.log.journal.writer()?.write_buffered()
        })
        .await;
        // Give the slaves a moment to copy the end of the log, and disconnect them.
        broker.slaves.finish(broker.log.end()).await;
        broker.tasks.close();
        broker.tasks.wait().await;
        let root = broker.config.get().store.store_path_root_dir.clone();
        let closed = tokio::task::spawn_blocking(move || {
            let _ = broker.replication.maintain_journal();
            broker.log.export_all();
            broker.store.on_dispatch(None);
            broker.store.close()
        });
        let panicked = |error| StoreError::io(root, "close", std::io::Error::other(error));
        closed.await.map_err(panicked)?
    }
}
