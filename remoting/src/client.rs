//! [`Client`]: a pool of outgoing connections for RocketMQ's remoting protocol. There is one connection for each
//! address, opened at the first request and shared by all callers.

use std::collections::HashMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use dashmap::DashMap;
use minimq_protocol::{Command, SerializeType};
use parking_lot::Mutex;
use socket2::TcpKeepalive;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::connection::{Connection, ConnectionParams, RequestEncoding, RequestSigner};
use crate::error::{CallError, CloseReason};
use crate::in_memory::{self, Dialer};
use crate::limits::Limits;
use crate::local_servers::local_address;
use crate::opener::{Attempt, NewConnection, Opener};
use crate::registry::Registry;
use crate::service::{ClientService, NoServerRequests, ServerRequests};
use crate::stream::{SocketOrPipe, Stream, uses_tls};
use crate::task::Task;
use crate::tls::{ClientTls, Connector, TlsError};
use crate::{ConnectCause, ConnectFailure};

#[derive(Clone)]
pub struct ClientConfig {
    pub limits: Limits,
    pub connect_timeout: Duration,
    /// The backoff after a failed attempt to connect. It doubles after each further failure.
    pub backoff_min: Duration,
    pub backoff_max: Duration,
    /// The dead-peer timeout. Idle time does not count towards it. It must exceed a broker's long-poll time, and the
    /// longest time for which a broker may be busy.
    pub silence: Duration,
    /// The encoding of all requests. With `None`, each request states its own.
    pub serialize: Option<SerializeType>,
    pub tls: ClientTls,
    pub signer: Option<Arc<dyn RequestSigner>>,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            connect_timeout: Duration::from_secs(3),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_secs(1),
            silence: Duration::from_secs(25),
            serialize: None,
            tls: ClientTls::default(),
            signer: None,
        }
    }
}

/// A pool of connections, one for each address. Cloning is cheap; the connections end when the last clone is dropped.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

struct Inner {
    config: ClientConfig,
    service: Arc<ClientService>,
    registry: Arc<Registry>,
    /// `None` if TLS is off.
    tls_connector: Option<Connector>,
    /// Returns a pipe if the address belongs to a server in this process. Tried before TCP.
    dialer: Option<Dialer>,
    /// A hook that chooses where to connect for an address, for example to a gateway.
    opener: OnceLock<Box<dyn Opener>>,
    peers: DashMap<Arc<str>, Arc<Peer>>,
}

struct Peer {
    addr: Arc<str>,
    live_connection: Mutex<Option<Connection>>,
    /// Locked by the caller that connects; the others wait for it.
    connecting: tokio::sync::Mutex<ConnectState>,
    /// The time and reason of the last failed attempt to connect. Kept outside of `connecting`, so that a caller who
    /// times out waiting for that lock can still read it.
    last_failure: Mutex<Option<(Instant, ConnectFailure)>>,
}

#[derive(Default)]
struct ConnectState {
    /// How often the backoff has doubled: once for each failed attempt in a row, except the first.
    backoff_doublings: u32,
    lookups: DnsLookups,
}

#[derive(Default)]
pub(crate) struct DnsLookups(HashMap<Arc<str>, DnsLookup>);

/// A DNS lookup that may outlive the connection attempt that started it. A lookup cannot be cancelled and occupies a
/// blocking thread, so the next attempt waits for the running lookup instead of starting another. Otherwise an
/// unresponsive DNS server would use up the blocking threads, which are also needed for writing files.
#[derive(Default)]
struct DnsLookup(Option<JoinHandle<(std::io::Result<Vec<SocketAddr>>, Instant)>>);

impl DnsLookup {
    /// How long a result stays usable for the next attempt, if the attempt that started the lookup has timed out.
    const MAX_RESULT_AGE: Duration = Duration::from_secs(5);

    async fn resolve(&mut self, addr: &Arc<str>) -> std::io::Result<Vec<SocketAddr>> {
        if let Ok(numeric) = addr.parse() {
            return Ok(vec![numeric]);
        }
        loop {
            let running = self.0.get_or_insert_with(|| {
                let addr = addr.clone();
                tokio::task::spawn_blocking(move || {
                    (addr.to_socket_addrs().map(Vec::from_iter), Instant::now())
                })
            });
            let ended = running.await;
            self.0 = None;
            let (found, finished_at) = ended.map_err(std::io::Error::other)?;
            if finished_at.elapsed() < Self::MAX_RESULT_AGE {
                return found;
            }
        }
    }
}

impl Client {
    /// A client that refuses requests from servers. Must be called inside a tokio runtime. Fails only if the TLS
    /// settings are wrong.
    pub fn new(config: ClientConfig) -> Result<Self, TlsError> {
        Self::with_requests(config, Arc::new(NoServerRequests))
    }

    /// A client that passes requests from servers to `requests`.
    pub fn with_requests(
        config: ClientConfig,
        requests: Arc<dyn ServerRequests>,
    ) -> Result<Self, TlsError> {
        let registry = Registry::new(config.limits.clone());
        Self::with_registry(config, requests, registry, None)
    }

    pub(crate) fn with_registry(
        config: ClientConfig,
        requests: Arc<dyn ServerRequests>,
        registry: Arc<Registry>,
        dialer: Option<Dialer>,
    ) -> Result<Self, TlsError> {
        let tls_connector = Connector::new(&config.tls)?;
        tokio::spawn(Registry::sweep_periodically(Arc::downgrade(&registry)));
        let inner = Inner {
            service: Arc::new(ClientService(requests)),
            registry,
            tls_connector,
            dialer,
            config,
            opener: OnceLock::new(),
            peers: DashMap::new(),
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Sends a request to an address (`host:port`) and returns the answer, whatever its code. `timeout` includes the
    /// time to connect.
    pub async fn call(
        &self,
        addr: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Command, CallError> {
        if let Some(connection) = self.inner.live_connection(addr) {
            return connection.call(request, timeout).await;
        }
        let code = request.code;
        let started = Instant::now();
        match tokio::time::timeout(timeout, Box::pin(self.connect(addr))).await {
            Ok(connection) => {
                let left = timeout.saturating_sub(started.elapsed());
                let mut outcome = connection?.call(request, left).await;
                // Name the caller's whole timeout in the error, because connecting may have left only a small part of
                // it for the request.
                if let Err(CallError::Timeout { timeout: limit, .. }) = &mut outcome {
                    *limit = timeout;
                }
                outcome
            }
            Err(_) => Err(self
                .inner
                .recent_failure(addr)
                .unwrap_or_else(|| CallError::Timeout {
                    peer: addr.into(),
                    code,
                    timeout,
                })),
        }
    }

    /// Sends a one-way request. Connects first if necessary, and returns when the request is queued.
    pub async fn oneway(&self, addr: &str, request: Command) -> Result<(), CallError> {
        let connection = match self.inner.live_connection(addr) {
            Some(connection) => connection,
            None => Box::pin(self.connect(addr)).await?,
        };
        Ok(connection.oneway(request)?)
    }

    /// The open connection to an address, if there is one.
    pub fn connection(&self, addr: &str) -> Option<Connection> {
        self.inner.live_connection(addr)
    }

    /// Returns the connection to an address, and connects if there is none.
    pub async fn connect(&self, addr: &str) -> Result<Connection, CallError> {
        let peer = self.inner.peer(addr);
        if let Some(connection) = peer.live_connection() {
            return Ok(connection);
        }
        let mut state = peer.connecting.lock().await;
        // Another caller may have connected while this one waited for the lock.
        if let Some(connection) = peer.live_connection() {
            return Ok(connection);
        }
        if let Some((failed_at, reason)) = &*peer.last_failure.lock() {
            let config = &self.inner.config;
            let backoff = config
                .backoff_min
                .saturating_mul(1 << state.backoff_doublings.min(16))
                .min(config.backoff_max);
            let wait = backoff.saturating_sub(failed_at.elapsed());
            if !wait.is_zero() {
                return Err(CallError::BackingOff {
                    addr: peer.addr.clone(),
                    wait,
                    reason: reason.clone(),
                });
            }
        }
        match self.open(addr, &mut state.lookups).await {
            Ok(connection) => {
                *state = ConnectState::default();
                *peer.last_failure.lock() = None;
                *peer.live_connection.lock() = Some(connection.clone());
                Ok(connection)
            }
            Err(reason) => {
                let failure = (Instant::now(), reason.clone());
                let previous = peer.last_failure.lock().replace(failure);
                state.backoff_doublings = state
                    .backoff_doublings
                    .saturating_add(u32::from(previous.is_some()));
                Err(CallError::Connect {
                    addr: peer.addr.clone(),
                    reason,
                })
            }
        }
    }

    async fn open(
        &self,
        addr: &str,
        lookups: &mut DnsLookups,
    ) -> Result<Connection, ConnectFailure> {
        let Some(opener) = self.inner.opener.get() else {
            return self.dial(addr, lookups).await;
        };
        let attempt = Attempt {
            client: self,
            lookups,
        };
        opener.open(addr, attempt).await.map(NewConnection::accept)
    }

    /// Opens a new connection, bypassing the backoff and the `Opener` hook that customises connecting.
    pub(crate) async fn dial(
        &self,
        addr: &str,
        lookups: &mut DnsLookups,
    ) -> Result<Connection, ConnectFailure> {
        let addr: Arc<str> = addr.into();
        let lookup = lookups.0.entry(addr.clone()).or_default();
        self.inner.connect_and_spawn_task(&addr, lookup).await
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        self.inner.config.connect_timeout
    }

    /// Applies this client's TLS settings to a connection of another protocol.
    pub async fn secure(&self, addr: &str, stream: TcpStream) -> std::io::Result<Stream> {
        self.inner.start_tls_if_enabled(addr, stream).await
    }

    /// Closes the connection to an address. Calls that wait on it fail at once. The next request connects again.
    pub fn close(&self, addr: &str) {
        if let Some((_, peer)) = self.inner.peers.remove(addr)
            && let Some(connection) = peer.live_connection.lock().take()
        {
            connection.close(CloseReason::Requested("closed by this side"));
        }
    }

    pub fn close_all(&self) {
        self.inner.close_all();
    }

    pub fn connections(&self) -> Vec<Connection> {
        self.inner.registry.connections()
    }

    /// Panics if the client already has an opener.
    pub fn set_opener(&self, opener: impl Opener + 'static) {
        let is_first = self.inner.opener.set(Box::new(opener)).is_ok();
        assert!(is_first, "a self has one opener");
    }

    /// The address under which a connection is pooled. It differs from the socket's peer if the connection goes through a
    /// gateway.
    pub fn address_of(&self, connection: &Connection) -> Option<Arc<str>> {
        let mut peers = self.inner.peers.iter();
        let peer = peers.find(|peer| {
            peer.live_connection()
                .is_some_and(|live| live.id() == connection.id())
        })?;
        Some(peer.addr.clone())
    }
}

impl Peer {
    fn live_connection(&self) -> Option<Connection> {
        let mut live = self.live_connection.lock();
        if live.as_ref().is_some_and(Connection::is_closed) {
            *live = None;
        }
        live.clone()
    }
}

impl Inner {
    fn peer(&self, addr: &str) -> Arc<Peer> {
        if let Some(peer) = self.peers.get(addr) {
            return peer.clone();
        }
        let addr: Arc<str> = addr.into();
        let new_peer = || {
            Arc::new(Peer {
                addr: addr.clone(),
                live_connection: Mutex::default(),
                connecting: Default::default(),
                last_failure: Mutex::default(),
            })
        };
        self.peers
            .entry(addr.clone())
            .or_insert_with(new_peer)
            .clone()
    }

    fn live_connection(&self, addr: &str) -> Option<Connection> {
        self.peers.get(addr)?.live_connection()
    }

    async fn start_tls_if_enabled(&self, addr: &str, stream: TcpStream) -> std::io::Result<Stream> {
        match &self.tls_connector {
            Some(connector) => connector.connect(addr, stream).await,
            None => Ok(Stream::Plain(stream)),
        }
    }

    /// The last connect error, if it is recent. It is more informative than the timeout of the current attempt.
    fn recent_failure(&self, addr: &str) -> Option<CallError> {
        let peer = self.peer(addr);
        let (failed_at, reason) = peer.last_failure.lock().clone()?;
        let is_recent = failed_at.elapsed() < self.config.backoff_max.saturating_mul(2);
        is_recent.then(|| CallError::Connect {
            addr: addr.into(),
            reason,
        })
    }

    /// The address to dial instead of `addr`, if a server in this process advertises `addr`.
    fn listening_address(&self, addr: &str) -> Option<SocketAddr> {
        match self.opener.get() {
            Some(opener) if !opener.uses_local_addresses() => None,
            _ => local_address(addr),
        }
    }

    async fn connect_and_spawn_task(
        &self,
        addr: &Arc<str>,
        lookup: &mut DnsLookup,
    ) -> Result<Connection, ConnectFailure> {
        // Yields the stream, the peer's address and the local address.
        let connecting = async {
            if let Some(pipe) = self.dialer.as_ref().and_then(|dial| dial(addr)) {
                let peer = addr.parse().unwrap_or(in_memory::PLACEHOLDER_ADDRESS);
                return Ok((
                    SocketOrPipe::Right(pipe?),
                    peer,
                    in_memory::PLACEHOLDER_ADDRESS,
                ));
            }
            let stream = match self.listening_address(addr) {
                Some(listening) => TcpStream::connect(listening).await?,
                None => TcpStream::connect(&*lookup.resolve(addr).await?).await?,
            };
            stream.set_nodelay(true)?;
            enable_keepalive(&stream, self.config.silence)?;
            let (peer, local) = (stream.peer_addr()?, stream.local_addr()?);
            // When nobody listens on a local port, the kernel may choose that same port as the source port. The socket
            // is then connected to itself, and the server that should listen there would find its port taken.
            if peer == local {
                return Err(std::io::ErrorKind::ConnectionRefused.into());
            }
            let socket = self.start_tls_if_enabled(addr, stream).await?;
            Ok((SocketOrPipe::Left(socket), peer, local))
        };
        let timeout = self.config.connect_timeout;
        let connected: std::io::Result<(SocketOrPipe, SocketAddr, SocketAddr)> =
            match tokio::time::timeout(timeout, connecting).await {
                Ok(connected) => connected,
                Err(_) => {
                    return Err(ConnectFailure::unreachable(format!(
                        "no connection within {} ms",
                        timeout.as_millis()
                    )));
                }
            };
        let (stream, peer, local) =
            connected.map_err(|error| match crate::tls::is_about_certificate(&error) {
                true => ConnectFailure::new(ConnectCause::Certificate, error),
                false => ConnectFailure::unreachable(error),
            })?;
        let connection = Connection::new(ConnectionParams {
            request_encoding: self
                .config
                .serialize
                .map_or(RequestEncoding::AsIs, RequestEncoding::Always),
            dead_peer_timeout: Some(self.config.silence),
            signer: self.config.signer.clone(),
            ..self.registry.new_params(peer, local)
        });
        connection
            .shared
            .secure
            .store(uses_tls(&stream), Ordering::Relaxed);
        let Some(registration) = self.registry.add(&connection) else {
            return Err(ConnectFailure::unreachable(format!(
                "{} connections are open, no more are allowed",
                self.config.limits.connections
            )));
        };
        let task = Task::new(connection.clone(), self.service.clone(), stream);
        tokio::spawn(async move {
            task.run().await;
            drop(registration);
        });
        Ok(connection)
    }

    fn close_all(&self) {
        for connection in self.registry.connections() {
            connection.close(CloseReason::Requested("the client was closed"));
        }
    }
}

/// Makes the kernel end the connection when the other machine has been unreachable for `timeout`. The kernel also
/// applies this limit while a live peer's receive buffer is full, so `timeout` must exceed the time for which a busy
/// peer may stop reading.
fn enable_keepalive(stream: &TcpStream, timeout: Duration) -> std::io::Result<()> {
    let socket = socket2::SockRef::from(stream);
    // The kernel counts whole seconds.
    let interval = (timeout / 2).max(Duration::from_secs(1));
    let probes = TcpKeepalive::new()
        .with_time(interval)
        .with_interval(interval);
    socket.set_tcp_keepalive(&probes)?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(timeout.max(interval)))?;
    Ok(())
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.close_all();
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("connections", &self.inner.registry.len())
            .finish()
    }
}
