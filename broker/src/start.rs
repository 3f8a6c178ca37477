//! Starts and stops a broker: opens the store, binds the sockets, and starts the background tasks. Stopping is the reverse.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::config::Config;
use minimq_common::memory;
use minimq_common::monitoring::{Monitoring, Served};
use minimq_protocol::delay_level::DelayLevels;
use minimq_remoting::tls::Acceptor;
use minimq_remoting::{Latencies, Limits, Server, ServerConfig, ServerHandle, address};
use minimq_store::{RecoveryProgress, StoreError};

use crate::assembly::{Others, Parts, assemble};
use crate::base::{Environment, Identity, StartError, bracketed, client_of};
use crate::config::BrokerConfig;
use crate::ha::{Role, RoleFiles};
use crate::metrics::Starting;
use crate::opening::Opener;
use crate::requests::{BrokerService, access};
use crate::services::Broker;
use crate::{ha, metrics, start_check};

/// How long in-flight requests may take when the broker stops.
const DRAIN: Duration = Duration::from_secs(5);
/// How long sends may still wait for a slave during that time. The rest must be more than the 2 s that a producer gets
/// to read its last answers, or its connection would count as cut off.
const SLAVE_PATIENCE: Duration = Duration::from_secs(2);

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
        self.0.waiting.stop_delivery();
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
        start_check::refuse_dledger(&config.get())?;
        let slaves_tls = Acceptor::new(config.get().server_tls())?;
        let role_files = RoleFiles::open(&config.to_arc())
            .map_err(|error| StartError::Setting(error.to_string()))?;
        Role::apply_first(&role_files, &config);
        let keys = config.to_arc();
        let delay_levels = DelayLevels::parse(&keys.store.message_delay_level)
            .map_err(|error| StartError::Setting(format!("messageDelayLevel: {error}")))?;
        let starting = Arc::new(Starting::default());
        let monitoring = metrics::monitor(&keys, starting.clone())
            .map_err(|error| StartError::Setting(error.to_string()))?;
        let mut progress = move |now| {
            starting.recovers(now);
            progress(now);
        };
        let clock = environment.clock.clone();
        let timings = environment.timings;
        let now_ms = clock.now_ms();
        let own_keys = keys.clone();
        let opened = tokio::task::spawn_blocking(move || {
            let mut opener = Opener {
                keys: &own_keys,
                store_config: own_keys.store_config(),
                environment: &environment,
                progress: &mut progress,
            };
            opener.open()
        });
        let opened = opened
            .await
            .map_err(|e| StartError::Setting(format!("opening the store failed: {e}")));
        let opened = opened??;
        let access = access::open(&keys, clock.clone())?;

        let listeners = Listeners::bind(&keys, port)?;
        let (ha_port, slaves_port) = ha::port::listen(&keys, listeners.port);
        let identity = identity(&keys, listeners.port, ha_port).await?;
        let parts = Parts {
            client: client_of(&keys)?,
            started_ms: now_ms,
            config,
            identity,
            clock,
            timings,
            delay_levels,
            opened,
            role_files,
            access,
        };
        let broker = assemble(parts, Others::default());
        let latencies = monitoring.is_some().then(Arc::<Latencies>::default);
        let other_master = broker.replication.other_master().await;
        for addr in &listeners.addrs {
            ha::port::request_release(*addr).await;
        }
        let starting = broker.clone();
        // What cannot be written now is reported, and tried again, by the journal's first tick.
        let _ = tokio::task::spawn_blocking(move || starting.replication.tend_journal()).await;
        let server = listeners.serve(&broker, &keys, latencies.clone())?;
        let stop_on_drop = StopOnDrop(broker.clone());
        if broker.config.get().is_slave() {
            broker.replication.start_following();
        }
        broker.tasks.spawn(broker.replication.clone().keep_role());
        if let Some(other) = other_master {
            broker.replication.give_way(&other).await;
        }
        broker.registration.changed();
        broker.start_tasks();
        match slaves_port {
            Ok(listener) => {
                _ = broker
                    .tasks
                    .spawn(broker.replication.clone().feed_slaves(listener, slaves_tls))
            }
            Err(reason) => broker.replication.report_no_slave_port(reason),
        }
        broker.registrar.registered_at_start().await;
        if let (Some(monitoring), Some(latencies)) = (&monitoring, latencies) {
            monitoring.show(Served::new(&broker, latencies));
        }
        Ok(Running {
            monitoring,
            _stop_on_drop: stop_on_drop,
            broker,
            server,
        })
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
        if !broker.start_again.is_cancelled() {
            broker.forwarding.until_unused().await;
        }
        broker.replication.leave_master().await;
        broker.stopping.cancel();
        broker.waiting.stop_delivery();
        broker.replication.leave_set().await;
        broker.registrar.unregister().await;
        broker.pulls.release_pulls();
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
        let last = broker.clone();
        // If this fails, consumers get their last messages again.
        let _ =
            tokio::task::spawn_blocking(move || last.log.journal.writer()?.write_gathered()).await;
        broker.slaves.finish(broker.log.end()).await;
        broker.tasks.close();
        broker.tasks.wait().await;
        let root = broker.config.get().store.store_path_root_dir.clone();
        let closed = tokio::task::spawn_blocking(move || {
            let _ = broker.replication.tend_journal();
            broker.log.export_all();
            broker.store.on_dispatch(None);
            broker.store.close()
        });
        let panicked = |error| StoreError::io(root, "close", std::io::Error::other(error));
        closed.await.map_err(panicked)?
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
        let usual = Limits::default();
        config.limits = Limits {
            begun_bytes_all: memory::at_most(usual.begun_bytes_all, 4),
            outbox_bytes_all: memory::at_most(usual.outbox_bytes_all, 4),
            connections: keys.max_connections,
            idle: Duration::from_secs(idle.max(1)),
            ..usual
        };
        config.tls = keys.server_tls();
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
