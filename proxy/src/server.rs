//! A running proxy: its start, its port and its end.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::config::{Config, Invalid};
use minimq_common::internal::UnidentifiedConnections;
use minimq_common::monitoring::{Monitored, Monitoring, Node};
use minimq_remoting::tls::Acceptor;
use minimq_remoting::{Client, ClientConfig, TlsError, grpc_client, is_due, listen};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::body_limit::BodyLimit;
use crate::config::ProxyConfig;
use crate::memory::Memory;
use crate::metrics::Counts;
use crate::refused_starts::RefusedStarts;
use crate::routes::Routes;
use crate::session::Sessions;
use crate::timings::Timings;
use crate::{link, proxy_protocol, reports};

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

/// A running proxy. It continues when this is dropped.
pub struct Running {
    address: SocketAddr,
    state: Arc<State>,
    tasks: TaskTracker,
    _monitoring: Option<Monitoring>,
}

pub(crate) struct State {
    pub(crate) config: Arc<ProxyConfig>,
    pub(crate) timings: Timings,
    pub(crate) acceptor: Option<Arc<Acceptor>>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) sessions: Sessions,
    pub(crate) body_limit: BodyLimit,
    pub(crate) refused_starts: RefusedStarts,
    /// The permits of `grpcMaxConnections` and `grpcMaxWaitingReceives`.
    pub(crate) connections: Arc<Semaphore>,
    pub(crate) receives: Arc<Semaphore>,
    pub(crate) memory: Memory,
    pub(crate) counts: Counts,
    /// When a connection without a call, and one beyond the limit, was last logged.
    pub(crate) failure_logged: Mutex<Option<Instant>>,
    pub(crate) limit_logged: Mutex<Option<Instant>>,
    /// The same for one that was refused for the PROXY protocol.
    header_logged: Mutex<Option<Instant>>,
    /// The first stage of a stop: health checks fail, and all calls are still served.
    pub(crate) draining: CancellationToken,
    /// The second stage: the port is closed, and calls that wait end.
    pub(crate) stopping: CancellationToken,
}

impl Proxy {
    /// Binds the port and accepts connections. Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// [`StartError`]. It is no error if the name servers cannot be reached.
    pub fn start(config: &Config<ProxyConfig>) -> Result<Running, StartError> {
        Self::start_with_timings(config, Timings::default())
    }

    pub(crate) fn start_with_timings(
        config: &Config<ProxyConfig>,
        timings: Timings,
    ) -> Result<Running, StartError> {
        let keys = config.to_arc();
        let state = Arc::new(State {
            routes: Arc::new(Routes::new(
                keys.name_servers()?,
                keys.cluster_name.clone(),
                keys.client_tls(),
                timings,
            )?),
            acceptor: Acceptor::for_grpc(keys.tls())?,
            sessions: Sessions::new(keys.client_tls()),
            connections: Arc::new(Semaphore::new(keys.grpc.max_connections)),
            receives: Arc::new(Semaphore::new(keys.grpc.max_waiting)),
            memory: Memory::new(keys.grpc.max_pending_bytes.0),
            body_limit: BodyLimit::new(config),
            refused_starts: RefusedStarts::new(timings.start_refusal),
            counts: Counts::default(),
            failure_logged: Mutex::default(),
            limit_logged: Mutex::default(),
            header_logged: Mutex::default(),
            draining: CancellationToken::new(),
            stopping: CancellationToken::new(),
            config: keys.clone(),
            timings,
        });
        let listener = listen(keys.listen_addr()?)?;
        let address = listener.local_addr()?;
        let node = Node {
            cluster: None,
            kind: "proxy",
            id: address.to_string(),
        };
        let monitoring = Monitoring::start_with(
            &keys.monitoring,
            (keys.metrics_port, keys.tls()),
            node,
            state.clone(),
        );
        let monitoring = monitoring.map_err(io::Error::other)?;
        grpc_client::name_proxy_port(address.port());
        let tasks = TaskTracker::new();
        let reporter = Client::new(ClientConfig {
            tls: keys.client_tls(),
            ..ClientConfig::default()
        })?;
        tasks.spawn(reports::run(
            state.clone(),
            reporter,
            keys.name_servers()?,
            address,
        ));
        let stopping = &state.stopping;
        tasks.spawn(stopping.clone().run_until_cancelled_owned(accept(
            state.clone(),
            listener,
            tasks.clone(),
        )));
        tasks.spawn(
            stopping
                .clone()
                .run_until_cancelled_owned(state.routes.clone().maintain()),
        );
        tasks.spawn(Sessions::expire(state.clone()));
        let watched = state.clone();
        tasks.spawn(stopping.clone().run_until_cancelled_owned(async move {
            watched
                .memory
                .release_when_idle(timings.memory_release)
                .await;
        }));
        Ok(Running {
            address,
            state,
            tasks,
            _monitoring: monitoring,
        })
    }
}

async fn accept(state: Arc<State>, listener: TcpListener, tasks: TaskTracker) {
    let mut surplus = UnidentifiedConnections::default();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let peer = SocketAddr::new(peer.ip().to_canonical(), peer.port());
                let permit = state.connections.clone().try_acquire_owned().ok();
                // A connection beyond the limit stays for a moment, so that its client learns the reason.
                let eviction = permit.is_none().then(|| surplus.add());
                let serve = serve(state.clone(), stream, peer, permit);
                tasks.spawn(async move {
                    match eviction {
                        Some(eviction) => _ = eviction.run_until_cancelled(serve).await,
                        None => serve.await,
                    }
                });
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            Err(error) => {
                tracing::warn!(%error, "the proxy cannot accept connections");
                tokio::time::sleep(state.timings.accept_pause).await;
            }
        }
    }
}

/// Finds out who the client of a connection is, and serves it.
async fn serve(
    state: Arc<State>,
    mut stream: TcpStream,
    peer: SocketAddr,
    permit: Option<OwnedSemaphorePermit>,
) {
    let client = proxy_protocol::client_of(
        &mut stream,
        peer,
        &state.config.grpc.balancers,
        state.timings.handshake,
    );
    match state.stopping.run_until_cancelled(client).await {
        Some(Ok(Some(client))) => link::serve(state, stream, client, permit).await,
        Some(Err(error)) if is_due(&state.header_logged, state.timings.warning_interval) => {
            tracing::warn!(%peer, "PROXY protocol: a connection is refused: {error}");
        }
        _ => {}
    }
}

impl Running {
    /// The address on which it listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Its figures, for a role that serves them with its own.
    #[doc(hidden)]
    pub fn monitored(&self) -> Arc<dyn Monitored> {
        self.state.clone()
    }

    /// As [`Running::stop`], but first serves for `grpcDrainMillis` with failing health checks, so that balancers turn away.
    pub async fn drain_and_stop(self) {
        self.state.draining.cancel();
        tokio::time::sleep(Duration::from_millis(self.state.config.grpc.drain_ms)).await;
        self.stop().await;
    }

    /// Stops accepting, gives open calls `grpcShutdownTimeSeconds` to end, and closes all connections.
    pub async fn stop(self) {
        self.state.draining.cancel();
        self.state.stopping.cancel();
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
