//! The settings of a producer. The methods of `ProducerBuilder` describe them.

use std::time::Duration;

use minimq_protocol::message::compression::CompressionType;

use super::batching::Batching;

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    /// The timeout of a whole send, including its retries.
    pub(crate) timeout: Duration,
    /// If `None`, it is derived from `timeout`.
    pub(crate) attempt_timeout: Option<Duration>,
    pub(crate) retries: u32,
    pub(crate) retry_codes: Vec<i32>,
    pub(crate) max_message_size: usize,
    /// The body size in bytes from which messages are compressed.
    pub(crate) compression_threshold: usize,
    pub(crate) compression: CompressionType,
    pub(crate) compression_level: i32,
    pub(crate) new_topic_queues: i32,
    pub(crate) max_in_flight: u32,
    pub(crate) batching: Option<Batching>,
}
