//! What the calls of one connection share.

use std::net::SocketAddr;
use std::sync::Arc;

use crate::calls::context::Context;
use crate::sessions::place::Places;
use crate::wire::responses::Responses;

pub(crate) struct Link {
    pub(crate) context: Arc<Context>,
    pub(crate) peer_text: Arc<str>,
    pub(crate) responses: Arc<Responses>,
    pub(crate) places: Arc<Places>,
}

impl Link {
    pub(crate) fn new(context: Arc<Context>, peer: SocketAddr) -> Arc<Self> {
        Arc::new(Self {
            peer_text: peer.to_string().into(),
            responses: Arc::new(Responses::new(&context.memory)),
            places: Places::new(context.sessions.clone()),
            context,
        })
    }
}
