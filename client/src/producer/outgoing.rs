//! The inputs of a producer's send loop: an encoded message or batch, and the rule for choosing its queue.

use bytes::Bytes;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::properties::PropertiesBuf;

#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    pub(crate) topic: String,
    /// The code of the send request.
    pub(crate) code: i32,
    pub(crate) sys_flag: i32,
    /// The application's own flag.
    pub(crate) flag: i32,
    pub(crate) properties: PropertiesBuf,
    pub(crate) body: Bytes,
    /// The messages' unique ids, joined by `,`.
    pub(crate) unique_keys: String,
    /// For a batch, this is the first deduplication id among its messages.
    pub(crate) dedup_id: Option<String>,
    pub(crate) delay_level: i32,
    pub(crate) is_timed: bool,
    pub(crate) is_batch: bool,
    pub(crate) reconsume_times: i32,
    pub(crate) max_reconsume_times: Option<i32>,
    /// The creation time to report. If `None`, each attempt uses the current time.
    pub(crate) born_ms: Option<i64>,
}

pub(crate) enum SendTarget<'a> {
    Any,
    Queue(&'a MessageQueue),
    /// The queue at the index that this function returns.
    Selected(&'a (dyn Fn(&[MessageQueue]) -> usize + Send + Sync)),
}
