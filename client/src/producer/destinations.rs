//! The queues and connections of a topic, for the fast path.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::header::SendMessageTemplate;
use minimq_remoting::Connection;

/// The queues and connections for messages of a topic. Valid until a route, a connection or the set of hung brokers changes.
pub(super) struct Destinations {
    /// One a queue of the route, in order, without those of hung brokers.
    pub(super) queues: Vec<Destination>,
    pub(super) counter: Arc<AtomicUsize>,
    /// [`Shared::destination_changes`] when this was created.
    pub(super) changes: u64,
    /// Time limit of a first attempt.
    pub(super) attempt_limit: Duration,
}

pub(super) struct Destination {
    pub(super) queue: MessageQueue,
    pub(super) addr: String,
    pub(super) connection: Connection,
    pub(super) template: SendMessageTemplate,
}
