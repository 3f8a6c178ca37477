//! The state that all gRPC calls on one client connection to the proxy share.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::calls::context::Context;
use crate::sessions::slot::ClientSlots;
use crate::wire::responses::Responses;

pub(crate) struct ConnectionContext {
    /// The proxy-wide state, shared by all connections.
    pub(crate) context: Arc<Context>,
    /// The client's address, as `ip:port`.
    pub(crate) peer_text: Arc<str>,
    /// Encodes responses, and counts the bytes that the client has not read yet.
    pub(crate) responses: Arc<Responses>,
    /// The producers and consumers that use this connection.
    pub(crate) clients: Arc<ClientSlots>,
}

impl ConnectionContext {
    pub(crate) fn new(context: Arc<Context>, peer: SocketAddr) -> Arc<Self> {
        Arc::new(Self {
            peer_text: peer.to_string().into(),
            responses: Arc::new(Responses::new(&context.memory)),
            clients: ClientSlots::new(context.sessions.clone()),
            context,
        })
    }
}
