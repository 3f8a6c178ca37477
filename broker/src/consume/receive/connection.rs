//! The connection of a consumer, and who is behind it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use minimq_common::acl::internal::Rights;
use minimq_remoting::Connection;

use super::exchange::ReceiveRequest;
use super::sdk_clients::SdkClient;

/// The connection of a consumer that receives.
pub(crate) trait ConsumerConnection: Send + Sync {
    fn id(&self) -> u64;

    fn peer(&self) -> SocketAddr;

    fn is_closed(&self) -> bool;

    /// Grows while the consumer lives.
    fn received_bytes(&self) -> u64;
}

impl ConsumerConnection for Connection {
    fn id(&self) -> u64 {
        self.id()
    }

    fn peer(&self) -> SocketAddr {
        self.peer()
    }

    fn is_closed(&self) -> bool {
        self.is_closed()
    }

    fn received_bytes(&self) -> u64 {
        self.received_bytes()
    }
}

/// Who asks for messages.
pub(crate) enum Consumer {
    /// It lives no longer than its connection.
    Connected(Arc<dyn ConsumerConnection>),
    BehindProxy(Arc<SdkClient>),
}

impl Consumer {
    pub(super) fn of(request: &ReceiveRequest, connection: &Arc<dyn ConsumerConnection>) -> Self {
        match &request.sdk_client {
            Some(client) => Self::BehindProxy(client.clone()),
            None => Self::Connected(connection.clone()),
        }
    }

    /// The number by which runs name it. That is never 0.
    pub(super) fn number(&self) -> u32 {
        let (number, kind) = match self {
            Self::Connected(connection) => (connection.id(), 1),
            Self::BehindProxy(client) => (client.number, 2),
        };
        (number % u64::from(u32::MAX / 2)) as u32 * 2 + kind
    }

    /// Grows while it lives. `None`: it has gone.
    pub(super) fn signs_of_life(&self) -> Option<u64> {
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
    pub(super) signs_of_life: Option<u64>,
    pub(super) seen_ms: i64,
}
