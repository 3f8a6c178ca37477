//! The inputs of a producer's send loop: an encoded message or batch, and the rule for choosing its queue.

use bytes::Bytes;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::properties::PropertiesBuf;

/// An encoded message or batch.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    pub(crate) topic: String,
    /// The request code.
    pub(crate) code: i32,
    /// RocketMQ's system flag bits, such as those for compression and transactions.
    pub(crate) sys_flag: i32,
    /// An application-defined value that the broker does not interpret.
    pub(crate) flag: i32,
    pub(crate) properties: PropertiesBuf,
    pub(crate) body: Bytes,
    /// The producer-assigned message ids, joined by `,`.
    pub(crate) unique_keys: String,
    /// The application's deduplication id. For a batch, that of the first message that has one.
    pub(crate) dedup_id: Option<String>,
    pub(crate) delay_level: i32,
    /// Whether the message has a delivery time, and so needs a broker that supports timers.
    pub(crate) is_timed: bool,
    pub(crate) is_batch: bool,
    /// How many times the message has been redelivered.
    pub(crate) reconsume_times: i32,
    pub(crate) max_reconsume_times: Option<i32>,
    /// The creation time to report. If `None`, each attempt uses the current time.
    pub(crate) born_ms: Option<i64>,
}

/// How a send chooses its queue.
pub(crate) enum SendTarget<'a> {
    /// The producer chooses among the topic's writable queues.
    Any,
    Queue(&'a MessageQueue),
    /// The queue at the index that this function returns.
    Selected(&'a (dyn Fn(&[MessageQueue]) -> usize + Send + Sync)),
}
