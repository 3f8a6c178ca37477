//! The settings of a producer, as set through `ProducerBuilder`.

use std::time::Duration;

use minimq_protocol::compression::CompressionType;

use super::batching::Batching;

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// Timeout of a whole send, including its retries.
    pub(crate) timeout: Duration,
    /// Timeout of a single attempt. If `None`, it is derived from `timeout`.
    pub(crate) attempt_timeout: Option<Duration>,
    pub(crate) retries: u32,
    /// The result codes after which a send is retried.
    pub(crate) retry_codes: Vec<i32>,
    /// Whether to resend a message that the broker has stored, but could not confirm as flushed or replicated.
    pub(crate) retry_if_unconfirmed: bool,
    pub(crate) max_message_size: usize,
    /// The body size in bytes from which messages are compressed.
    pub(crate) compression_threshold: usize,
    pub(crate) compression: CompressionType,
    pub(crate) compression_level: i32,
    /// The number of queues at each broker for an automatically created topic.
    pub(crate) new_topic_queues: i32,
    /// Maximum number of sends that await an answer.
    pub(crate) max_in_flight: u32,
    pub(crate) batching: Option<Batching>,
    /// For sends whose queue is chosen by a message key: whether the key stays mapped to its queue while that queue's
    /// broker is down, which preserves order at the cost of availability.
    pub(crate) strict_order: bool,
}
