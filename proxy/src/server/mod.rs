//! Starts and stops a proxy.

mod metrics;
mod reports;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::config::{Config, Invalid};
use minimq_common::monitoring::{Monitored, Monitoring, Node};
use minimq_protocol::report::health::DismissalCause;
use minimq_remoting::{
    Client, ClientConfig, Dialer, Listener, NoServerRequests, TlsError, grpc_client, listen,
};
use tokio_util::task::TaskTracker;

use crate::calls::context::Context;
use crate::config::ProxyConfig;
use crate::gateway::shared::Gateway;
use crate::timings::Timings;
use crate::transport::accept::start_accepting;
use crate::transport::port::ProxyState;
use crate::upstream::connector::Connector;
use crate::upstream::routes::Routes;

/// Hooks that the program which embeds a proxy provides.
#[derive(Default)]
pub struct Host {
    /// Gives freed memory back to the system. Only the program knows its allocator.
    pub release_free_memory: Option<fn()>,
    /// Opens in-process connections to the brokers of the same process.
    pub local_brokers: Option<Dialer>,
}

/// Why a proxy did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// A setting is wrong.
    #[error("{0}")]
    Config(#[from] Invalid),
    /// The TLS certificates cannot be used.
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
    /// A port is not available.
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// The proxy; see [`Proxy::start`].
#[derive(Debug, Clone, Copy)]
pub struct Proxy;

/// A handle to a running proxy. Dropping the handle does not stop the proxy.
pub struct Running {
    address: SocketAddr,
    proxy: Arc<ProxyState>,
    tasks: TaskTracker,
    _monitoring: Option<Monitoring>,
}

impl Proxy {
    /// Binds the port and accepts connections. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// Returns a [`StartError`] if the proxy cannot start. Unreachable name servers do not prevent the start.
    pub fn start(config: &Config<ProxyConfig>) -> Result<Running, StartError> {
        Self::start_embedded(config, Timings::default(), &Host::default())
    }

    /// Starts a proxy inside another program, which provides the hooks in `host`.
    ///
    /// # Errors
    /// Returns a [`StartError`] if the proxy cannot start.
    pub fn start_embedded(
        config: &Config<ProxyConfig>,
        timings: Timings,
        host: &Host,
    ) -> Result<Running, StartError> {
        let settings = config.to_arc();
        let routes = Routes::new(
            settings.name_servers()?,
            settings.cluster_name.clone(),
            settings.client_tls(),
            timings,
        )?;
        let connector = Arc::new(Connector::new(&settings, host.local_brokers.clone()));
        let probe_client = connector.client(Arc::new(NoServerRequests))?;
        let local_brokers = connector.local_brokers.clone();
        let context = Context::new(config, timings, Arc::new(routes), connector);
        let listener = Listener::from(listen(settings.listen_addr())?);
        let address = listener.local_addr()?;
        let gateway = Gateway::new(
            &settings,
            address.port(),
            settings.name_servers()?,
            local_brokers,
            timings,
            context.stopping.clone(),
        )?;
        let proxy = Arc::new(ProxyState::new(context.clone(), gateway)?);
        let node = Node {
            cluster: None,
            kind: "proxy",
            id: address.to_string(),
        };
        let monitoring = Monitoring::start(
            &settings.monitoring,
            (settings.metrics_port, settings.tls()),
            node,
            proxy.clone(),
        );
        let monitoring = monitoring.map_err(io::Error::other)?;
        // If a gRPC client connects by mistake to a broker or name server in this process, that server's warning can
        // then name the right port.
        grpc_client::name_proxy_port(address.port());
        let tasks = TaskTracker::new();
        let name_server_client = Client::new(ClientConfig {
            tls: settings.client_tls(),
            ..ClientConfig::default()
        })?;
        tasks.spawn(reports::run(
            proxy.clone(),
            name_server_client,
            settings.name_servers()?,
            address,
        ));
        let stopping = &context.stopping;
        start_accepting(proxy.clone(), listener, tasks.clone());
        if settings.grpc.gateway_enable {
            tasks.spawn(proxy.gateway.clone().follow_topology());
        }
        tasks.spawn(
            stopping
                .clone()
                .run_until_cancelled_owned(context.routes.clone().maintain()),
        );
        let reachability_checks =
            proxy
                .reachability
                .clone()
                .watch(context.routes.clone(), probe_client, timings);
        tasks.spawn(
            stopping
                .clone()
                .run_until_cancelled_owned(reachability_checks),
        );
        tasks.spawn(context.sessions.clone().expire_lingering(timings.linger));
        if let Some(release) = host.release_free_memory {
            tasks.spawn(stopping.clone().run_until_cancelled_owned(async move {
                context
                    .memory
                    .release_when_idle(timings.memory_release, release)
                    .await;
            }));
        }
        Ok(Running {
            address,
            proxy,
            tasks,
            _monitoring: monitoring,
        })
    }
}

impl Running {
    /// The address on which the proxy listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// The proxy's metrics and health, which a broker that embeds the proxy serves together with its own.
    pub fn monitored(&self) -> Arc<dyn Monitored> {
        Arc::new(metrics::EmbeddedProxy(self.proxy.clone()))
    }

    /// While there is a cause, the proxy ends its clients' connections.
    pub fn dismiss_clients(&self, cause: Option<DismissalCause>) {
        self.proxy.gateway.dismissal.set(cause);
    }

    /// Like [`Running::stop`], but first serves for `grpcDrainMillis` with failing health checks, so that load
    /// balancers stop sending clients.
    pub async fn drain_and_stop(self) {
        self.proxy.draining.cancel();
        tokio::time::sleep(Duration::from_millis(
            self.proxy.context.config.grpc.drain_ms,
        ))
        .await;
        self.stop().await;
    }

    /// Stops accepting, gives open calls `grpcShutdownTimeSeconds` to end, and closes all connections.
    pub async fn stop(self) {
        self.proxy.draining.cancel();
        self.proxy.context.stopping.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}

impl std::fmt::Debug for Running {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Running")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}
