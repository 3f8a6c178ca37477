//! The inputs of a producer's send loop: an encoded message or batch, and the rule for choosing its queue.

use bytes::Bytes;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::message::properties::PropertiesBuf;

#[derive(Debug, Clone, Default)]
pub(crate) struct Outgoing {
    pub(crate) topic: String,
    /// The code of the send request.
    pub(crate) code: i32,
    pub(crate) sys_flag: i32,
    /// The application's own flag.
    pub(crate) flag: i32,
    pub(crate) properties: PropertiesBuf,
    pub(crate) body: Bytes,
    /// Whether the body is large enough to be compressed, which has not been tried yet.
    pub(crate) awaits_compression: bool,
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
    /// For a batch of copies: the creation times of its messages, joined by `,`.
    pub(crate) born_times: Option<String>,
}

pub(crate) enum SendTarget<'a> {
    Any,
    Queue(&'a MessageQueue),
    /// The queue at the index that this function returns.
    Selected(&'a (dyn Fn(&[MessageQueue]) -> usize + Send + Sync)),
    /// The queue of this key, even while its set is down.
    Keyed(OrderKey<'a>),
}

/// What the messages that must keep their order have in common. The two kinds choose different queues for one text.
#[derive(Clone, Copy)]
pub(crate) enum OrderKey<'a> {
    /// Gets the queue that the proxy chooses.
    MessageGroup(&'a str),
    /// Gets the queue that the classic Java client chooses.
    Classic(&'a str),
}

impl<'a> OrderKey<'a> {
    pub(crate) fn text(self) -> &'a str {
        match self {
            Self::MessageGroup(text) | Self::Classic(text) => text,
        }
    }
}
