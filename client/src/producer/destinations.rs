//! A producer's per-topic cache of queues, connections and request header templates. It lets the fast path of a send
//! skip route lookups and most encoding. It leaves out *hung* brokers: those at which a send has timed out, and which
//! have not answered since.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::header::SendMessageTemplate;
use minimq_remoting::Connection;

/// The queues and connections for messages of a topic. Valid until a route, a connection or the set of hung brokers changes.
pub(super) struct Destinations {
    /// One entry for each writable queue, in route order, except for the queues of hung brokers.
    pub(super) queues: Vec<Destination>,
    /// The topic's round-robin counter.
    pub(super) counter: Arc<AtomicUsize>,
    /// The producer increments a version number whenever a route or the set of hung brokers changes. This is the
    /// version for which the cache was built; the cache is stale once they differ.
    pub(super) version: u64,
    /// The timeout of the first attempt to send a message.
    pub(super) attempt_timeout: Duration,
}

/// One writable queue, with its broker's address and connection, and the pre-encoded header for sends to it.
pub(super) struct Destination {
    pub(super) queue: MessageQueue,
    pub(super) addr: String,
    pub(super) connection: Connection,
    pub(super) template: SendMessageTemplate,
}
