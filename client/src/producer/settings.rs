//! The settings of a producer, as set through `ProducerBuilder`.

use std::time::Duration;

use minimq_protocol::compression::CompressionType;

use super::batching::Batching;

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// Timeout of a whole send, including its retries.
    pub(crate) timeout: Duration,
    pub(crate) attempt_timeout: Option<Duration>,
    pub(crate) retries: u32,
    /// The result codes after which a send is retried.
    pub(crate) retry_codes: Vec<i32>,
    /// Whether to resend a message that was stored without confirmed flush or replication.
    pub(crate) retry_if_unconfirmed: bool,
    pub(crate) max_message_size: usize,
    /// The body size in bytes from which messages are compressed.
    pub(crate) compress_from: usize,
    pub(crate) compression: CompressionType,
    pub(crate) compression_level: i32,
    /// The number of queues at each broker for an automatically created topic.
    pub(crate) new_topic_queues: i32,
    pub(crate) max_in_flight: u32,
    pub(crate) batching: Option<Batching>,
    /// Whether a key keeps its queue while that queue's broker is down.
    pub(crate) strict_order: bool,
}
