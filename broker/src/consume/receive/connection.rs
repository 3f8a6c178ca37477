//! Identifies a POP consumer, connected directly or through a proxy, and tracks whether it is alive.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_common::acl::Rights;
use minimq_remoting::Connection;

use super::exchange::ReceiveRequest;
use super::sdk_clients::SdkClient;

/// The holder id of a pending message that no consumer holds.
pub(super) const NO_HOLDER: u32 = 0;

pub(crate) enum Consumer {
    /// A directly connected client, which counts as gone when its connection closes.
    Connected(Connection),
    /// A gRPC client.
    BehindProxy(Arc<SdkClient>),
}

impl Consumer {
    pub(super) fn of(request: &ReceiveRequest) -> Self {
        match &request.sdk_client {
            Some(client) => Self::BehindProxy(client.clone()),
            None => Self::Connected(request.connection.clone()),
        }
    }

    /// Odd for a connection, and even for a proxy's client. Never [`NO_HOLDER`].
    pub(super) fn holder_id(&self) -> u32 {
        let (id, parity_offset) = match self {
            Self::Connected(connection) => (connection.id(), 1),
            Self::BehindProxy(client) => (client.number, 2),
        };
        // The modulo keeps the result within `u32`.
        (id % u64::from(u32::MAX / 2)) as u32 * 2 + parity_offset
    }

    /// A counter that grows while the consumer is active. `None` if its connection is closed.
    pub(super) fn activity_counter(&self) -> Option<u64> {
        match self {
            Self::Connected(connection) if connection.is_closed() => None,
            Self::Connected(connection) => Some(connection.received_bytes()),
            Self::BehindProxy(client) => Some(client.calls.load(Ordering::Relaxed)),
        }
    }
}

pub(super) struct Holder {
    pub(super) consumer: Consumer,
    /// Kept so that a revocation can be detected.
    pub(super) rights: Rights,
    pub(super) activity_counter: Option<u64>,
    pub(super) last_active_ms: i64,
}
