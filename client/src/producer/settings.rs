//! What a producer was built with.

use std::time::Duration;

use minimq_protocol::compression::CompressionType;

use super::batching::Batching;

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) timeout: Duration,
    pub(crate) attempt_timeout: Option<Duration>,
    pub(crate) retries: u32,
    pub(crate) retry_codes: Vec<i32>,
    pub(crate) retry_if_unconfirmed: bool,
    pub(crate) max_message_size: usize,
    pub(crate) compress_from: usize,
    pub(crate) compression: CompressionType,
    pub(crate) compression_level: i32,
    pub(crate) new_topic_queues: i32,
    pub(crate) max_in_flight: u32,
    pub(crate) batching: Option<Batching>,
    pub(crate) strict_order: bool,
}
