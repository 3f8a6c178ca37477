//! The state that all calls on one connection share.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::calls::context::Context;
use crate::sessions::slot::ClientSlots;
use crate::wire::responses::Responses;

pub(crate) struct ConnectionContext {
    pub(crate) context: Arc<Context>,
    /// The client's address, as `ip:port`.
    pub(crate) peer_text: Arc<str>,
    pub(crate) responses: Arc<Responses>,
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
