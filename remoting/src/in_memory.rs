//! Connections over in-memory pipes, for simulations and for servers that share a process. Frames are encoded, parsed
//! and handled as on a socket.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::{Arc, Weak};

use tokio::io::DuplexStream;

use crate::connection::{Connection, ConnectionParams};
use crate::registry::Registry;
use crate::stream::SocketOrPipe;
use crate::task::Task;
use crate::{Client, ClientConfig, Limits, NoServerRequests, ServerHandle, Service, TlsError};

/// A pipe has no socket address, so this placeholder is used where one is required.
pub(crate) const PLACEHOLDER_ADDRESS: SocketAddr =
    SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 9));

/// The capacity in each direction.
const PIPE_BYTES: usize = 64 << 10;

/// Opens a pipe to the server at an address. Returns `None` if the client should connect to that address over TCP
/// instead.
pub type Dialer = Arc<dyn Fn(&str) -> Option<io::Result<DuplexStream>> + Send + Sync>;

/// A server that accepts pipes, with its service type erased.
pub(crate) trait AcceptPipe: Send + Sync {
    fn accept_pipe(self: Arc<Self>, pipe: DuplexStream, peer: SocketAddr) -> io::Result<()>;
}

/// Connects to a running server from within its process. Such connections are subject to the same limits and shutdown
/// as the server's sockets. They have no TLS, because their bytes never leave the process.
#[derive(Debug, Clone)]
pub struct PipeListener(pub(crate) Weak<dyn AcceptPipe>);

impl PipeListener {
    /// The listener of `server`. It does not keep the server alive.
    pub fn of(server: &ServerHandle) -> Self {
        server.pipes.clone()
    }

    /// Opens a connection that the service sees as coming from `peer`.
    ///
    /// # Errors
    /// The server has stopped, or has too many connections.
    pub fn connect(&self, peer: IpAddr) -> io::Result<DuplexStream> {
        let server = self.0.upgrade().ok_or(io::ErrorKind::ConnectionRefused)?;
        let (client_end, server_end) = tokio::io::duplex(PIPE_BYTES);
        server.accept_pipe(server_end, SocketAddr::new(peer, 0))?;
        Ok(client_end)
    }
}

/// A client that gets all its connections from `dial`.
///
/// # Errors
/// The TLS settings are wrong.
pub fn client_in_memory(
    config: ClientConfig,
    dial: impl Fn(&str) -> io::Result<DuplexStream> + Send + Sync + 'static,
) -> Result<Client, TlsError> {
    let dialer: Dialer = Arc::new(move |address| Some(dial(address)));
    let registry = Registry::new(config.limits.clone());
    Client::with_registry(config, Arc::new(NoServerRequests), registry, Some(dialer))
}

/// Runs `service` on one pipe until the connection ends. `id` must be unique among the service's connections.
pub async fn serve_in_memory<S: Service>(service: Arc<S>, id: u64, pipe: DuplexStream) {
    let registry = Registry::new(Limits::default());
    let connection = Connection::new(ConnectionParams {
        id,
        ..registry.new_params(PLACEHOLDER_ADDRESS, PLACEHOLDER_ADDRESS)
    });
    let _registration = registry.add(&connection);
    Task::new(connection, service, SocketOrPipe::Right(pipe))
        .run()
        .await;
}
