//! Identifies a POP consumer, connected directly or through a proxy, and tracks whether it is alive. The broker renews
//! (extends) the invisible time of a consumer's unacknowledged messages only while it is.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_common::acl::internal::Rights;
use minimq_remoting::Connection;

use super::exchange::ReceiveRequest;
use super::sdk_clients::SdkClient;

/// The sender of a receive request.
pub(crate) enum Consumer {
    /// A directly connected client, which counts as gone when its connection closes.
    Connected(Connection),
    BehindProxy(Arc<SdkClient>),
}

impl Consumer {
    pub(super) fn of(request: &ReceiveRequest) -> Self {
        match &request.sdk_client {
            Some(client) => Self::BehindProxy(client.clone()),
            None => Self::Connected(request.connection.clone()),
        }
    }

    /// The id that marks this consumer as the holder of in-flight messages: odd for a connection, even for a proxy's
    /// client. It is never 0, which means no holder.
    pub(super) fn holder_id(&self) -> u32 {
        let (number, kind) = match self {
            Self::Connected(connection) => (connection.id(), 1),
            Self::BehindProxy(client) => (client.number, 2),
        };
        (number % u64::from(u32::MAX / 2)) as u32 * 2 + kind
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

/// A consumer whose messages the broker renews.
pub(super) struct Holder {
    pub(super) consumer: Consumer,
    pub(super) rights: Rights,
    pub(super) activity_counter: Option<u64>,
    pub(super) last_active_ms: i64,
}
