//! Starts and stops a broker: opens the store, binds the sockets, and starts the background tasks. Stopping is the reverse.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::acl::AclFileError;
use minimq_common::atomic_file::AtomicFileError;
use minimq_common::config::Config;
use minimq_common::monitoring::{Monitoring, Served};
use minimq_protocol::delay_level::DelayLevels;
use minimq_protocol::name::SCHEDULE_TOPIC;
use minimq_remoting::{
    Client, ClientConfig, Credentials, Latencies, Limits, Server, ServerConfig, ServerHandle,
    TlsError, address,
};
use minimq_store::{RecoveryProgress, Store, StoreError};
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access;
use crate::broker::{Broker, Identity};
use crate::client_registry::{ClientRegistry, Notices};
use crate::config::BrokerConfig;
use crate::delay::DelayQueue;
use crate::environment::Environment;
use crate::filter::registered::{RegisteredFilters, StoredBefore};
use crate::filter_server_registry::FilterServerRegistry;
use crate::ha::{self, Role, Slaves};
use crate::metrics::{self, Starting};
use crate::offset::OffsetTable;
use crate::pull::{ArrivalListener, HeldPulls};
use crate::queue_lock::QueueLocks;
use crate::registration::Registration;
use crate::server::BrokerService;
use crate::stats::Stats;
use crate::subscription_group::GroupTable;
use crate::topic::TopicTable;
use crate::transaction::{Asker, CopiesWaiting};

/// How long in-flight requests may take when the broker stops.
const DRAIN: Duration = Duration::from_secs(5);
/// How long sends may still wait for a slave during that time. The rest must be more than the 2 s that a producer gets
/// to read its last answers, or its connection would count as cut off.
const SLAVE_PATIENCE: Duration = Duration::from_secs(2);

/// Why a broker did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store does not open.
    #[error("cannot open the store: {0}")]
    Store(#[from] StoreError),
    /// A file of `config/` is damaged.
    #[error("{0}")]
    State(#[from] AtomicFileError),
    /// The files of access control are not in order.
    #[error("access control: {0}")]
    Access(#[from] AclFileError),
    /// A socket cannot be bound.
    #[error("{0}")]
    Listen(std::io::Error),
    /// Settings contradict each other, or the machine does not support one.
    #[error("{0}")]
    Setting(String),
    /// Certificates.
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
}

/// A started broker: its state and its sockets.
pub struct Running {
    /// The state.
    pub broker: Arc<Broker>,
    server: ServerHandle,
    monitoring: Option<Monitoring>,
    _stop_on_drop: StopOnDrop,
}

/// Ends the background tasks if a broker is dropped without being stopped. Otherwise waiting threads would keep the runtime from ending.
struct StopOnDrop(Arc<Broker>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        self.0.stopping.cancel();
        self.0.slaves.end_all();
        self.0.stop_delivery();
    }
}

impl Broker {
    /// Opens the store, binds the sockets, registers and serves. `listenPort=0` takes a free port for the main
    /// socket and none for the VIP socket.
    pub async fn start(
        config: Config<BrokerConfig>,
        progress: impl FnMut(RecoveryProgress) + Send + 'static,
    ) -> Result<Running, StartError> {
        Self::start_at(config, 0, progress).await
    }

    /// As [`start`](Self::start), but `listenPort=0` takes this port if it is free, so that a restarted broker keeps its address.
    pub async fn start_at(
        config: Config<BrokerConfig>,
        port: u16,
        progress: impl FnMut(RecoveryProgress) + Send + 'static,
    ) -> Result<Running, StartError> {
        Self::open_boxed(config, port, Environment::default(), Box::new(progress)).await
    }

    /// As [`start`](Self::start), with this clock and disk and these timings.
    #[doc(hidden)]
    pub async fn start_in(
        config: Config<BrokerConfig>,
        environment: Environment,
    ) -> Result<Running, StartError> {
        Self::open_boxed(config, 0, environment, Box::new(|_| ())).await
    }

    /// A future is compiled in the crate that polls it, with all tasks that it spawns. Without the box, each crate that starts a
    /// broker would compile most of this crate again.
    #[inline(never)]
    fn open_boxed(
        config: Config<BrokerConfig>,
        port: u16,
        environment: Environment,
        progress: Box<dyn FnMut(RecoveryProgress) + Send>,
    ) -> Pin<Box<dyn Future<Output = Result<Running, StartError>> + Send>> {
        Box::pin(Self::open(config, port, environment, progress))
    }

    async fn open(
        config: Config<BrokerConfig>,
        port: u16,
        environment: Environment,
        mut progress: Box<dyn FnMut(RecoveryProgress) + Send>,
    ) -> Result<Running, StartError> {
        config.get().check().map_err(StartError::Setting)?;
        let taken_up = match config.get().store.enable_controller_mode {
            true => Role::take_up_elected(&config).map(|(role, elections)| (role, Some(elections))),
            false => Role::take_up(&config).map(|role| (role, None)),
        };
        let (role, elections) = taken_up.map_err(|error| StartError::Setting(error.to_string()))?;
        let keys = config.to_arc();
        let store_clock = environment.store_clock();
        let Environment {
            clock,
            disk,
            timings,
        } = environment;
        let delay_levels = DelayLevels::parse(&keys.store.message_delay_level)
            .map_err(|error| StartError::Setting(format!("messageDelayLevel: {error}")))?;
        let starting = Arc::new(Starting::default());
        let monitoring = metrics::monitor(&keys, starting.clone())
            .map_err(|error| StartError::Setting(error.to_string()))?;
        let store_config = keys.store_config();
        let root = store_config.store_path_root_dir.clone();
        let progress = move |now| {
            starting.recovers(now);
            progress(now);
        };
        let open = move || Store::open_on(&store_config, disk, store_clock, progress);
        let opened = tokio::task::spawn_blocking(open).await;
        let store =
            opened.map_err(|e| StartError::Setting(format!("opening the store failed: {e}")))??;
        let store = Arc::new(store);
        let now_ms = clock.now_ms();
        let stored_before = StoredBefore {
            newest_ms: store.dispatcher().store_timestamp(),
            file_is_newer: store.log_store().report().clean,
        };
        let topics = TopicTable::load(&root, &keys, now_ms)?;
        let groups = GroupTable::load(&root, now_ms)?;
        let access = access::open(&keys, clock.clone())?;
        let delay = DelayQueue::load(&root)?;
        let log_store = store.log_store();
        delay.lower_to_ends(|queue_id| log_store.next_queue_offset(SCHEDULE_TOPIC, queue_id).get());

        let listeners = Listeners::bind(&keys, port)?;
        let (ha_port, slaves_port) = ha::port::listen(&keys, listeners.port);
        let identity = identity(&keys, listeners.port, ha_port).await?;
        let account = keys.access_key.as_ref().zip(keys.secret_key.as_ref());
        let account = account.map(|(key, secret)| Credentials::new(key, secret));
        let broker = Arc::new(Self {
            identity,
            clock,
            timings,
            started_ms: now_ms,
            slaves: Slaves::new(&store, &keys),
            master: role.master(keys.store.ha_master_address.clone()),
            role,
            elections,
            store,
            topics,
            groups,
            offsets: OffsetTable::load(&root)?,
            clients: ClientRegistry::default(),
            notices: Notices::default(),
            held: HeldPulls::default(),
            locks: QueueLocks::default(),
            delay,
            registered_filters: Arc::new(RegisteredFilters::load(
                &root,
                &keys,
                now_ms,
                stored_before,
            )?),
            asker: Asker::default(),
            copies_waiting: CopiesWaiting::default(),
            stats: Stats::new(&keys.broker.broker_cluster_name, &delay_levels, now_ms),
            access,
            delay_levels,
            filter_servers: FilterServerRegistry::default(),
            registration: Registration::default(),
            client: Client::new(ClientConfig {
                signer: account.clone().map(|account| Arc::new(account) as _),
                ..ClientConfig::default()
            })?,
            account,
            admin_permits: Arc::new(Semaphore::new(keys.admin_concurrency)),
            settings_changed: Notify::new(),
            stopping: CancellationToken::new(),
            start_again: CancellationToken::new(),
            tasks: TaskTracker::new(),
            config,
        });
        let latencies = monitoring.is_some().then(Arc::<Latencies>::default);
        let other_master = broker.other_master().await;
        for addr in &listeners.addrs {
            ha::port::request_release(*addr).await;
        }
        let server = listeners.serve(&broker, &keys, latencies.clone())?;
        if let Some(other) = other_master {
            broker.give_way(&other).await;
        }
        broker.registration.changed();
        broker.start_tasks();
        match slaves_port {
            Ok(listener) => _ = broker.tasks.spawn(broker.clone().feed_slaves(listener)),
            Err(reason) => broker.report_no_slave_port(reason),
        }
        broker.registered_at_start().await;
        if let (Some(monitoring), Some(latencies)) = (&monitoring, latencies) {
            monitoring.show(Served::new(&broker, latencies));
        }
        Ok(Running {
            monitoring,
            _stop_on_drop: StopOnDrop(broker.clone()),
            broker,
            server,
        })
    }

    fn start_tasks(self: &Arc<Self>) {
        // Boxed, so that the code of a task is compiled once for all of them.
        let tasks: [Pin<Box<dyn Future<Output = ()> + Send>>; _] = [
            Box::pin(self.clone().keep_registered()),
            Box::pin(self.clone().expire_filter_servers()),
            Box::pin(self.clone().send_notices()),
            Box::pin(self.clone().expire_clients()),
            Box::pin(self.clone().answer_due_pulls()),
            Box::pin(self.clone().save_periodically()),
            Box::pin(self.clone().sample_stats()),
            Box::pin(self.clone().check_transactions()),
            Box::pin(self.clone().watch_access()),
            Box::pin(self.clone().watch_slaves()),
            Box::pin(self.clone().take_part_in_elections()),
        ];
        for task in tasks {
            self.tasks.spawn(task);
        }
        if self.config.get().broker.enable_calc_filter_bit_map {
            let filters = self.registered_filters.clone();
            self.store.set_filter_bits(Some(filters));
        }
        let runtime = tokio::runtime::Handle::current();
        self.store
            .on_dispatch(Some(Arc::new(ArrivalListener::new(self, runtime))));
        if self.config.get().is_slave() {
            self.start_following();
        } else {
            self.start_work_of_master();
        }
    }

    /// Begins what only a master does.
    pub(crate) fn start_work_of_master(self: &Arc<Self>) {
        let broker = self.clone();
        self.tasks.spawn_blocking(move || broker.deliver_delayed());
        self.tasks.spawn(self.clone().tell_replaced_master());
    }

    /// Saves what changes all the time; ends when the broker stops.
    async fn save_periodically(self: Arc<Self>) {
        loop {
            let period = self
                .config
                .get()
                .broker
                .flush_consumer_offset_interval
                .max(100) as u64;
            tokio::select! {
                () = self.stopping.cancelled() => return,
                () = self.settings_changed.notified() => continue,
                () = tokio::time::sleep(Duration::from_millis(period)) => {}
            }
            let broker = self.clone();
            let saving = tokio::task::spawn_blocking(move || {
                broker.topics.save_in_time();
                broker.groups.save_in_time();
                broker.offsets.save();
                broker.save_filters();
            });
            // The next round does not begin before a slow disk is done with this one.
            if let Err(error) = saving.await {
                tracing::error!(%error, "saving failed; it is tried again in time");
            }
        }
    }

    fn save_filters(&self) {
        let keep_ms = self.config.get().broker.filter_data_clean_time_span;
        self.registered_filters.save(self.clock.now_ms(), keep_ms);
    }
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

    /// Unregisters, stops accepting, finishes what is in flight, flushes and saves.
    pub async fn stop(self) -> Result<(), StoreError> {
        let broker = self.broker;
        broker.stopping.cancel();
        broker.stop_delivery();
        broker.leave_set().await;
        broker.unregister().await;
        broker.release_pulls();
        let cut_off = tokio::select! {
            cut_off = self.server.shutdown(DRAIN) => cut_off,
            never = broker.slaves.hurry(SLAVE_PATIENCE) => match never {},
        };
        if cut_off > 0 {
            tracing::warn!(
                connections = cut_off,
                "connections were closed before all their requests were answered; producers may send stored messages again"
            );
        }
        let end = broker.store.log().max_offset();
        broker.slaves.finish(end.get()).await;
        broker.tasks.close();
        broker.tasks.wait().await;
        let closed = tokio::task::spawn_blocking(move || {
            broker.topics.save();
            broker.groups.save();
            broker.offsets.save();
            broker.save_delay_offsets();
            broker.save_filters();
            broker.store.on_dispatch(None);
            broker.store.close()
        });
        closed.await.unwrap_or(Ok(()))
    }
}

/// The addresses on which the broker will listen.
pub(crate) struct Listeners {
    pub(crate) addrs: Vec<SocketAddr>,
    pub(crate) port: u16,
    /// Holds a port that the system chose until the server listens on it.
    _reserved: Option<tokio::net::TcpSocket>,
}

impl Listeners {
    /// Which addresses to bind; a free main port is looked for here, `port` first.
    pub(crate) fn bind(keys: &BrokerConfig, port: u16) -> Result<Self, StartError> {
        let ip = keys.bind_ip().map_err(StartError::Setting)?;
        let main = SocketAddr::new(ip, keys.server.listen_port);
        if main.port() == 0 {
            let probe = |port| {
                let socket = minimq_remoting::address::reserve(SocketAddr::new(ip, port))?;
                socket.local_addr().map(|addr| (addr, socket))
            };
            let (addr, socket) = probe(port).or_else(|_| probe(0)).map_err(|error| {
                StartError::Listen(minimq_remoting::cannot_listen(&main, &error))
            })?;
            return Ok(Self {
                addrs: vec![addr],
                port: addr.port(),
                _reserved: Some(socket),
            });
        }
        let vip = SocketAddr::new(ip, main.port().saturating_sub(2).max(1));
        Ok(Self {
            addrs: vec![main, vip],
            port: main.port(),
            _reserved: None,
        })
    }

    fn serve(
        self,
        broker: &Arc<Broker>,
        keys: &BrokerConfig,
        latencies: Option<Arc<Latencies>>,
    ) -> Result<ServerHandle, StartError> {
        let idle = u64::try_from(keys.server.server_channel_max_idle_time_seconds).unwrap_or(120);
        let mut config = ServerConfig::new(self.addrs[0]);
        config.addrs = self.addrs;
        config.limits = Limits {
            connections: keys.max_connections,
            idle: Duration::from_secs(idle.max(1)),
            ..Limits::default()
        };
        config.tls = crate::server::tls(&broker.config);
        let server = Server::bind(config, Arc::new(BrokerService::new(broker.clone())))
            .map_err(StartError::Listen)?;
        if let Some(latencies) = latencies {
            server.measure(latencies);
        }
        Ok(server.spawn())
    }
}

pub(crate) async fn identity(
    keys: &BrokerConfig,
    port: u16,
    ha_port: u16,
) -> Result<Identity, StartError> {
    let host = keys
        .broker
        .broker_ip1
        .clone()
        .unwrap_or_else(|| match keys.bind_ip() {
            Ok(ip) if !ip.is_unspecified() => ip.to_string(),
            _ => address::own_ip().to_string(),
        });
    let bracketed = |host: &str| {
        if host.contains(':') {
            format!("[{host}]")
        } else {
            host.to_owned()
        }
    };
    let address = format!("{}:{port}", bracketed(&host));
    let store_host = address::resolve(&address).await.map_err(|_| {
        StartError::Setting(format!(
            "brokerIP1: the host \"{host}\" has no address; set it to one that clients reach"
        ))
    })?;
    let ha_host = keys.broker.broker_ip2.clone().unwrap_or(host);
    Ok(Identity {
        cluster: keys.broker.broker_cluster_name.clone(),
        name: keys.broker.broker_name.clone(),
        id: keys.broker.broker_id,
        address,
        store_host,
        ha_address: format!("{}:{ha_port}", bracketed(&ha_host)),
    })
}

#[cfg(test)]
mod tests {
    use minimq_common::config::Sources;

    use super::*;

    #[test]
    fn a_free_port_that_was_chosen_goes_to_no_other_listener() {
        let mut sources = Sources::default();
        sources.set_key("bindAddress", "127.0.0.1");
        sources.set_key("listenPort", "0");
        let keys = Config::<BrokerConfig>::load(&sources).unwrap().to_arc();
        let chosen: Vec<_> = (0..100)
            .map(|_| Listeners::bind(&keys, 0).unwrap())
            .collect();
        for _ in 0..2000 {
            let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let port = other.local_addr().unwrap().port();
            assert!(chosen.iter().all(|one| one.port != port), "{port}");
        }
    }
}
