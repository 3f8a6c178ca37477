//! [`Server`]: a TCP server for RocketMQ's remoting protocol. It accepts connections within limits, runs a task for
//! each, and drains the connections at shutdown. The tasks pass the requests to a `Service`.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::DuplexStream;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::address::canonical_addr;
use crate::connection::{Connection, ConnectionParams};
use crate::error::CloseReason;
use crate::grpc_client;
use crate::in_memory::{self, AcceptPipe, PipeListener};
use crate::introduction::verifies_clients;
use crate::latencies::Latencies;
use crate::limits::Limits;
use crate::listener::Listener;
use crate::registry::{RegistrationGuard, Registry};
use crate::service::Service;
use crate::stream::{SocketOrPipe, Stream};
use crate::task::Task;
use crate::tls::{Acceptor, ServerTls, TlsMode};

const BACKLOG: i32 = 1024;
/// The first pause after `accept` fails, for example because the process has no file descriptors left.
const MIN_ACCEPT_BACKOFF: Duration = Duration::from_millis(5);
const MAX_ACCEPT_BACKOFF: Duration = Duration::from_secs(1);
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(5);
/// gRPC clients on the wrong port reconnect constantly, so the warning about them is rate-limited.
const GRPC_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Addresses, limits and TLS settings of a server.
#[derive(Debug, Clone, Default)]
pub struct ServerConfig {
    /// Addresses to listen on. Port 0 means a free port. All addresses share one service; [`Connection::listener`]
    /// tells them apart.
    pub addrs: Vec<SocketAddr>,
    pub limits: Limits,
    pub tls: ServerTls,
}

impl ServerConfig {
    /// One address, default limits.
    pub fn new(addr: SocketAddr) -> Self {
        Self {
            addrs: vec![addr],
            ..Self::default()
        }
    }
}

/// A server that has bound its ports but does not accept connections yet.
pub struct Server<S: Service> {
    inner: Arc<Inner<S>>,
    listeners: Vec<Listener>,
    local_addrs: Vec<SocketAddr>,
}

/// A running server. It continues when this handle is dropped; end it with [`shutdown`](Self::shutdown).
pub struct ServerHandle {
    pub(crate) pipes: PipeListener,
    registry: Arc<Registry>,
    counters: Arc<Counters>,
    local_addrs: Vec<SocketAddr>,
    stop: CancellationToken,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

struct Inner<S> {
    service: Arc<S>,
    registry: Arc<Registry>,
    tls_acceptor: Option<Arc<Acceptor>>,
    tls: ServerTls,
    counters: Arc<Counters>,
    refusal_logged_at: Mutex<Option<Instant>>,
    grpc_logged_at: Mutex<Option<Instant>>,
    latencies: OnceLock<Arc<Latencies>>,
    stop: CancellationToken,
}

#[derive(Debug, Default)]
struct Counters {
    accepted: AtomicU64,
    refused: AtomicU64,
}

impl<S: Service> Server<S> {
    /// Binds the ports and reads the certificates. Must be called inside a tokio runtime. An error names the address
    /// or the file.
    pub fn bind(config: ServerConfig, service: Arc<S>) -> io::Result<Self> {
        let listeners = config
            .addrs
            .iter()
            .map(|addr| listen(*addr).map(Listener::from))
            .collect::<io::Result<Vec<_>>>()?;
        let local_addrs = listeners
            .iter()
            .map(Listener::local_addr)
            .collect::<io::Result<Vec<_>>>()?;
        let tls_acceptor = Acceptor::new(config.tls.clone()).map_err(io::Error::other)?;
        let inner = Inner {
            service,
            tls_acceptor,
            tls: config.tls,
            registry: Registry::new(config.limits),
            counters: Arc::default(),
            refusal_logged_at: Mutex::new(None),
            grpc_logged_at: Mutex::new(None),
            latencies: OnceLock::new(),
            stop: CancellationToken::new(),
        };
        Ok(Self {
            inner: Arc::new(inner),
            listeners,
            local_addrs,
        })
    }

    /// The addresses it listens on, in the order of the configuration.
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.local_addrs
    }

    pub fn tls(&self) -> ServerTls {
        self.inner.tls.clone()
    }

    /// Records the latencies of requests in `latencies`.
    pub fn measure(&self, latencies: Arc<Latencies>) {
        let _ = self.inner.latencies.set(latencies);
    }

    /// Starts to accept connections, on new tasks.
    pub fn spawn(self) -> ServerHandle {
        let Self {
            inner,
            listeners,
            local_addrs,
        } = self;
        let stop = inner.stop.clone();
        let mut tasks = vec![tokio::spawn(Registry::sweep_periodically(Arc::downgrade(
            &inner.registry,
        )))];
        for (index, listener) in listeners.into_iter().enumerate() {
            let inner = inner.clone();
            let stop = stop.clone();
            tasks.push(tokio::spawn(async move {
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = inner.accept_loop(index, &listener) => {}
                }
            }));
        }
        ServerHandle {
            pipes: PipeListener(Arc::<Inner<S>>::downgrade(&inner)),
            registry: inner.registry.clone(),
            counters: inner.counters.clone(),
            local_addrs,
            stop,
            tasks: Mutex::new(tasks),
        }
    }
}

impl ServerHandle {
    /// The first address it listens on.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addrs()[0]
    }

    /// The addresses it listens on, in the order of the configuration.
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.local_addrs
    }

    /// All open connections.
    pub fn connections(&self) -> Vec<Connection> {
        self.registry.connections()
    }

    /// The number of open connections.
    pub fn connection_count(&self) -> usize {
        self.registry.len()
    }

    /// The number of connections accepted so far.
    pub fn accepted(&self) -> u64 {
        self.counters.accepted.load(Ordering::Relaxed)
    }

    /// The number of connections closed at once because the limit was reached.
    pub fn refused(&self) -> u64 {
        self.counters.refused.load(Ordering::Relaxed)
    }

    /// Stops accepting at once. Gives each connection up to `drain` to finish its requests, and then closes the
    /// remaining ones by force. Returns how many it closed by force. The ports are free afterwards.
    pub async fn shutdown(&self, drain: Duration) -> usize {
        self.stop.cancel();
        let deadline = Instant::now() + drain;
        let connections = self.registry.connections();
        for connection in &connections {
            connection.drain();
        }
        let mut force_closed = 0;
        for connection in &connections {
            if tokio::time::timeout_at(deadline, connection.closed())
                .await
                .is_err()
            {
                force_closed += 1;
                connection.close(CloseReason::Shutdown);
            }
        }
        for connection in &connections {
            connection.closed().await;
        }
        let tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.iter().for_each(JoinHandle::abort);
        // The aborted tasks own the listeners, so the ports are free only once these tasks have ended.
        for task in tasks {
            let _ = task.await;
        }
        force_closed
    }
}

impl<S: Service> Inner<S> {
    async fn accept_loop(self: &Arc<Self>, listener_index: usize, listener: &Listener) {
        let mut backoff = MIN_ACCEPT_BACKOFF;
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    backoff = MIN_ACCEPT_BACKOFF;
                    let peer = canonical_addr(peer);
                    if let Err(error) = self.spawn_connection(listener_index, stream, peer) {
                        tracing::debug!(%peer, %error, "connection lost as it was accepted");
                    }
                }
                // The peer closed the connection before it was accepted.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot accept connections, next attempt in {} ms", backoff.as_millis());
                    tokio::time::sleep(backoff).await;
                    backoff = (backoff * 2).min(MAX_ACCEPT_BACKOFF);
                }
            }
        }
    }

    fn spawn_connection(
        self: &Arc<Self>,
        listener_index: usize,
        stream: TcpStream,
        peer: SocketAddr,
    ) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let local = canonical_addr(stream.local_addr()?);
        let (connection, registration) = self.admit(listener_index, peer, local)?;
        tokio::spawn(self.clone().serve(connection, registration, stream));
        Ok(())
    }

    fn admit(
        &self,
        listener_index: usize,
        peer: SocketAddr,
        local: SocketAddr,
    ) -> io::Result<(Connection, RegistrationGuard)> {
        let connection = Connection::new(ConnectionParams {
            listener: listener_index,
            latencies: self.latencies.get().cloned(),
            requires_certificate: self.tls.mode == TlsMode::Enforcing
                && verifies_clients(&self.tls),
            ..self.registry.new_params(peer, local)
        });
        let Some(registration) = self.registry.add(&connection) else {
            self.record_refusal(peer);
            let limit = self.registry.limits().connections;
            return Err(io::Error::other(format!(
                "it has {limit} connections, no more are allowed (maxConnections)"
            )));
        };
        // Checked after the registration, so that either a concurrent shutdown finds the connection in the registry, or
        // this check sees the shutdown. Otherwise the stopped service would go on answering this client.
        if self.stop.is_cancelled() {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        self.counters.accepted.fetch_add(1, Ordering::Relaxed);
        Ok((connection, registration))
    }

    async fn serve(
        self: Arc<Self>,
        connection: Connection,
        registration: RegistrationGuard,
        stream: TcpStream,
    ) {
        match self.negotiate_tls(&connection, stream).await {
            Ok(stream) => {
                let socket = SocketOrPipe::Left(stream);
                Task::new(connection.clone(), self.service.clone(), socket)
                    .run()
                    .await;
            }
            Err(reason) => {
                tracing::debug!(peer = %connection.peer(), %reason, "connection ended before its first frame");
                connection.end(&reason);
            }
        }
        drop(registration);
    }

    async fn negotiate_tls(
        &self,
        connection: &Connection,
        stream: TcpStream,
    ) -> Result<Stream, CloseReason> {
        let accept = async {
            if grpc_client::is_grpc_client(&stream).await?
                && is_due(&self.grpc_logged_at, GRPC_LOG_INTERVAL)
            {
                tracing::warn!(
                    peer = %connection.peer(),
                    port = connection.local().port(),
                    "{}",
                    grpc_client::wrong_port_warning()
                );
            }
            match &self.tls_acceptor {
                Some(acceptor) => acceptor.accept(stream, connection.limits().handshake).await,
                None => Ok(Stream::Plain(stream)),
            }
        };
        tokio::select! {
            reason = connection.close_requested() => Err(reason),
            accepted = accept => {
                let stream = accepted.map_err(|error| CloseReason::Tls(error.to_string().into()))?;
                connection.shared.secure.store(stream.is_tls(), Ordering::Relaxed);
                Ok(stream)
            }
        }
    }

    fn record_refusal(&self, peer: SocketAddr) {
        self.counters.refused.fetch_add(1, Ordering::Relaxed);
        if is_due(&self.refusal_logged_at, REFUSAL_LOG_INTERVAL) {
            let limit = self.registry.limits().connections;
            tracing::warn!(%peer, "{limit} connections are open, no more are allowed: the new one is closed");
        }
    }
}

impl<S: Service> AcceptPipe for Inner<S> {
    fn accept_pipe(self: Arc<Self>, pipe: DuplexStream, peer: SocketAddr) -> io::Result<()> {
        let first_listener = 0;
        let (connection, registration) =
            self.admit(first_listener, peer, in_memory::PLACEHOLDER_ADDRESS)?;
        let service = self.service.clone();
        tokio::spawn(async move {
            Task::new(connection, service, SocketOrPipe::Right(pipe))
                .run()
                .await;
            drop(registration);
        });
        Ok(())
    }
}

/// Rate-limits a log line. Returns true, and records the time, if the line was not logged within `interval`.
pub fn is_due(logged: &Mutex<Option<Instant>>, interval: Duration) -> bool {
    let mut logged = logged.lock();
    let is_due = logged.is_none_or(|last| last.elapsed() >= interval);
    if is_due {
        *logged = Some(Instant::now());
    }
    is_due
}

/// Binds a port. The error names the address and a remedy.
pub fn listen(addr: SocketAddr) -> io::Result<TcpListener> {
    let bind = || {
        let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&addr.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into())
    };
    bind().map_err(|error| cannot_listen(&addr, &error))
}

/// An error that says why an address cannot be listened on and what to do about it. `addr` is written as the user
/// knows it.
pub fn cannot_listen(addr: &impl std::fmt::Display, error: &io::Error) -> io::Error {
    let remedy = match error.kind() {
        io::ErrorKind::AddrInUse => {
            "; another process uses this port: stop it, or choose another: --listen, key listenPort (grpcServerPort \
             for a proxy), or --port of minimq"
        }
        io::ErrorKind::AddrNotAvailable => {
            "; this machine does not have that address: see bindAddress"
        }
        io::ErrorKind::PermissionDenied => "; ports below 1024 need root: choose one above",
        _ => "",
    };
    io::Error::new(
        error.kind(),
        format!("cannot listen on {addr}: {error}{remedy}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NoServerRequests;
    use crate::service::ClientService;

    #[tokio::test]
    async fn a_connection_that_is_accepted_during_a_shutdown_is_not_served() {
        let address = SocketAddr::from(([127, 0, 0, 1], 0));
        let service = Arc::new(ClientService(Arc::new(NoServerRequests)));
        let server = Server::bind(ServerConfig::new(address), service).unwrap();
        let inner = server.inner.clone();
        let server = server.spawn();
        let accepted = TcpStream::connect(server.local_addr()).await.unwrap();
        server.shutdown(Duration::ZERO).await;
        assert!(inner.spawn_connection(0, accepted, address).is_err());
        assert_eq!(server.connection_count(), 0);
    }
}
