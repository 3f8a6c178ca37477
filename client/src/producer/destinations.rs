//! A producer's per-topic cache of queues, connections and request header templates. It lets the fast path of a send
//! skip route lookups and most encoding.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::header::SendMessageTemplate;
use minimq_remoting::Connection;

/// Everything that the fast path needs to send to one topic. Valid until a route, a connection or the set of hung
/// brokers changes.
pub(super) struct Destinations {
    /// One entry for each writable queue, in route order, except for the queues of hung brokers.
    pub(super) queues: Vec<Destination>,
    /// The topic's round-robin counter.
    pub(super) counter: Arc<AtomicUsize>,
    /// The producer's `destinations_version` when this cache was built.
    pub(super) version: u64,
    /// The timeout of a send's first attempt.
    pub(super) attempt_timeout: Duration,
}

pub(super) struct Destination {
    pub(super) queue: MessageQueue,
    pub(super) addr: String,
    pub(super) connection: Connection,
    pub(super) template: SendMessageTemplate,
}
