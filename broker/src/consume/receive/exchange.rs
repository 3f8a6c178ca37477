//! The request and the result of a receive.

use std::sync::Arc;

use bytes::Bytes;
use minimq_common::acl::Rights;
use minimq_remoting::Connection;

use super::sdk_clients::SdkClient;
use crate::clients::Reader;
use crate::consume::positions::EndRule;
use crate::selector::PullFilter;

pub(crate) struct ReceiveRequest {
    pub(crate) connection: Connection,
    pub(crate) rights: Rights,
    /// The queue to read, or `None` for all queues.
    pub(crate) queue_id: Option<i32>,
    /// The maximum number of messages. With 0, the request only stores the initial offsets of a new group.
    pub(crate) count: usize,
    pub(crate) invisible_ms: i64,
    pub(crate) start: Start,
    pub(crate) filter: Arc<PullFilter>,
    pub(crate) reader: Reader,
    /// Whether the messages of a message group must be delivered in order.
    pub(crate) in_order: bool,
    /// Whether the broker renews the invisible time while the consumer is alive.
    pub(crate) auto_renew: bool,
    /// Whether the consumer says when it begins a trial.
    pub(crate) announces_trials: bool,
    /// Overrides the group's retry limit.
    pub(crate) max_retries: Option<i32>,
    /// An id that the client repeats when it retries a request whose answer it did not get.
    pub(crate) attempt_id: Option<String>,
    /// The gRPC client on whose behalf a proxy sends the request.
    pub(crate) sdk_client: Option<Arc<SdkClient>>,
    /// The consumer's number among the `Recipients`.
    pub(crate) recipient: u32,
}

/// Where a group begins in a queue in which it has no offset.
pub(crate) enum Start {
    Beginning,
    End(EndRule),
    /// The first message that was stored at or after this time, in ms since 1970.
    At(i64),
    /// The end offsets that the queues had when the consumer started, indexed by queue id. A value beyond a queue's
    /// current end counts as that end. Unlike `End`, this does not skip the messages that arrived between the
    /// consumer's start and this request.
    InitialEndOffsets(Vec<i64>, EndRule),
}

#[derive(Default)]
pub(crate) struct ReceivedBatch {
    pub(crate) records: Vec<Bytes>,
    /// The queue id and the offset of each record. The entries of one queue are adjacent. Retry queues appear as extra
    /// queues of the topic, with high ids.
    pub(crate) positions: Vec<(i32, i64)>,
    /// The delivery time, which is part of each receipt handle.
    pub(crate) pop_ms: i64,
    /// The number of new messages left in the searched queues.
    pub(crate) remaining: i64,
    pub(crate) is_in_order: bool,
    /// The only record is delivered for a trial, which the consumer must announce.
    pub(crate) is_trial_pending: bool,
    /// The delivery is durable once the commit log is durable up to this offset.
    pub(crate) journal_end: i64,
}
