//! The request and the result of a POP receive, in which the broker picks messages for a consumer and keeps them
//! invisible to others until they are acknowledged or time out.

use std::sync::Arc;

use bytes::Bytes;
use minimq_common::acl::internal::Rights;
use minimq_remoting::Connection;

use crate::selector::PullFilter;

use super::sdk_clients::SdkClient;

/// The parameters of a receive request.
pub(crate) struct ReceiveRequest {
    pub(crate) connection: Connection,
    pub(crate) rights: Rights,
    /// The queue to read, or `None` for all queues.
    pub(crate) queue_id: Option<i32>,
    /// Maximum number of messages. With 0, the request only stores where a new group begins.
    pub(crate) count: usize,
    pub(crate) invisible_ms: i64,
    pub(crate) start: Start,
    pub(crate) filter: Arc<PullFilter>,
    pub(crate) in_order: bool,
    /// Whether the broker extends the invisible time while the consumer is alive.
    pub(crate) auto_renew: bool,
    /// Overrides the group's retry limit.
    pub(crate) max_retries: Option<i32>,
    /// An id that the client repeats when it retries a request whose answer it did not get.
    pub(crate) attempt_id: Option<String>,
    /// The client on whose behalf a proxy sends the request.
    pub(crate) sdk_client: Option<Arc<SdkClient>>,
}

/// Where a group begins in a queue in which it has no offset.
pub(crate) enum Start {
    Beginning,
    End,
    /// Like `End`, but no later than these offsets, indexed by queue id: the queue ends when the consumer started. So a
    /// late request skips no message that has arrived since.
    EarlierEnds(Vec<i64>),
}

/// The messages delivered for one request.
#[derive(Default)]
pub(crate) struct ReceivedBatch {
    pub(crate) records: Vec<Bytes>,
    /// The queue id, as the client sees it, and the offset of each record. The entries of one queue are adjacent.
    pub(crate) positions: Vec<(i32, i64)>,
    /// The delivery time, which is part of each receipt handle.
    pub(crate) pop_ms: i64,
    /// The number of new messages left in the searched queues.
    pub(crate) remaining: i64,
    pub(crate) is_in_order: bool,
    /// The log offset up to which the journal must be durable for this delivery to be.
    pub(crate) journal_end: i64,
}
