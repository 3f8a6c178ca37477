//! Connections without sockets, for simulations. Frames are written, cut and handled as on any other connection.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

use tokio::io::DuplexStream;

use crate::connection::{Connection, Origin, RequestSerialize};
use crate::registry::Registry;
use crate::task::Task;
use crate::{Client, ClientConfig, Limits, NoServerRequests, Service, Stream, TlsError};

/// What both ends of such a connection give as their address.
pub(crate) const ADDRESS: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 9));

/// Opens a pipe to the server at an address.
pub type Dialer = Box<dyn Fn(&str) -> io::Result<DuplexStream> + Send + Sync>;

/// A client that gets all its connections from `dialer`.
///
/// # Errors
/// The TLS settings are wrong.
pub fn client_in_memory(config: ClientConfig, dialer: Dialer) -> Result<Client, TlsError> {
    let registry = Registry::new(config.limits.clone());
    Client::with_registry(config, Arc::new(NoServerRequests), registry, Some(dialer))
}

/// Serves one connection until it ends. `id` must be unique for the service.
pub async fn serve_in_memory<S: Service>(service: Arc<S>, id: u64, pipe: DuplexStream) {
    let registry = Registry::new(Limits::default());
    let connection = Connection::new(Origin {
        id,
        peer: ADDRESS,
        local: ADDRESS,
        listener: 0,
        limits: registry.limits().clone(),
        budgets: registry.budgets().clone(),
        serialize: RequestSerialize::AsPeer,
        silence: None,
        signer: None,
        latencies: None,
    });
    let _membership = registry.add(&connection);
    Task::new(connection, service, Stream::Memory(pipe))
        .run()
        .await;
}
