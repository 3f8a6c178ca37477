//! Headers for receive mode. A received message is *invisible* to its group for a limited time. It is delivered again
//! unless the consumer acknowledges it in that time, with a receipt handle.

use std::fmt;

use super::header;

/// The result code of `POP_MESSAGE` if too many requests are waiting, or too many messages are unacknowledged. For
/// other requests, 209 has another meaning.
pub const POLLING_FULL: i32 = 209;
/// The result code of `POP_MESSAGE` if no message arrived in time.
pub const POLLING_TIMEOUT: i32 = 210;
/// The maximum number of messages that one request receives.
pub const MOST_RECEIVED: i32 = 32;
/// An ext field of `POP_MESSAGE`, mini-MQ only: how many messages the consumer takes, up to [`MOST_FETCHED_AHEAD`]. It
/// overrides `maxMsgNums`, which other brokers refuse beyond [`MOST_RECEIVED`].
pub const FETCH_AHEAD: &str = "fetchAhead";
/// The limit of [`FETCH_AHEAD`].
pub const MOST_FETCHED_AHEAD: i32 = 256;
/// The longest time for which a request hides a message: 12 hours, as in RocketMQ's proxy.
pub const LONGEST_INVISIBLE_MS: i64 = 12 * 3_600_000;
/// An ext field in mini-MQ's answers: how many of the request's [`ReceiptHandle`]s were stale. A stale handle refers to
/// an earlier delivery of its message, or to no delivery at all.
pub const STALE: &str = "stale";
/// An ext field of `POP_MESSAGE`, mini-MQ only: the broker validates the request and stores the start offsets of a new
/// group, but delivers no message.
pub const BEGIN_ONLY: &str = "beginOnly";
/// An ext field of `POP_MESSAGE`, mini-MQ only: the consumer may have messages from other requests, so it announces
/// when it begins a [`TRIAL`].
pub const ANNOUNCES_TRIALS: &str = "announcesTrials";
/// An ext field of the answer to a request with [`ANNOUNCES_TRIALS`]: its only message may have killed a consumer. The
/// consumer must work on nothing else beside it, and first send the outcome [`BEGIN_TRIAL`].
pub const TRIAL: &str = "trial";
/// The outcome of `CHANGE_MESSAGE_INVISIBLETIME` that announces a [`TRIAL`]. It leaves the invisible time as it is.
pub const BEGIN_TRIAL: &str = "beginTrial";

header! {
    /// Request `POP_MESSAGE` (200050).
    pub struct PopMessageRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
        topic: &'a str = b"topic",
        /// Queue, or -1 for all.
        queue_id: i32 = b"queueId",
        /// Up to [`MOST_RECEIVED`].
        max_msg_nums: i32 = b"maxMsgNums",
        /// How long the messages are hidden from the group, ms.
        invisible_time: i64 = b"invisibleTime",
        /// How long the request may wait, ms.
        poll_time: i64 = b"pollTime",
        /// The client's clock. mini-MQ measures from the request's arrival instead.
        born_time: i64 = b"bornTime" or 0,
        /// Where a new group starts: 0 at the beginning, 1 at the end.
        init_mode: i32 = b"initMode" or 1,
        /// `TAG` or `SQL92`.
        exp_type: Option<&'a str> = b"expType",
        /// Tags or SQL.
        exp: Option<&'a str> = b"exp",
        /// Delivers messages with the same ordering key (RocketMQ's "message group") in order, even if the consumer
        /// group is not configured for ordering.
        order: bool = b"order" or false,
        /// Identifies this attempt. If the answer is lost, a retry with the same id gets the same messages.
        attempt_id: Option<&'a str> = b"attemptId",
        /// mini-MQ only: the broker extends the invisible time while this consumer is connected or, behind a proxy,
        /// keeps making calls.
        auto_renew: bool = b"autoRenew" or false,
        /// mini-MQ only: overrides the group's `retryMaxTimes`.
        max_reconsume_times: Option<i32> = b"maxReconsumeTimes",
    }

    /// The answer to `POP_MESSAGE` and `CHANGE_MESSAGE_INVISIBLETIME`. Clients copy its first three fields into their
    /// receipt handles.
    pub struct PopMessageResponse<'a> {
        /// The time of the delivery, ms. mini-MQ keeps it unchanged when the invisibility is extended.
        pop_time: i64 = b"popTime",
        /// How long the messages stay hidden, in ms from `pop_time`.
        invisible_time: i64 = b"invisibleTime",
        /// In RocketMQ, the id of the internal queue that tracks redeliveries. mini-MQ sends a checksum of group and
        /// topic instead.
        revive_qid: i32 = b"reviveQid",
        /// The number of messages still waiting for delivery.
        rest_num: i64 = b"restNum" or 0,
        /// `0 queueId firstOffset` for each queue, separated by `;`. The `0` says that the messages are not from a
        /// retry topic.
        start_offset_info: Option<&'a str> = b"startOffsetInfo",
        /// `0 queueId offset,offset,…` for each queue, separated by `;`.
        msg_offset_info: Option<&'a str> = b"msgOffsetInfo",
        /// mini-MQ only: `true` if each message holds up the later ones of its message group.
        in_order: Option<bool> = b"inOrder",
    }

    /// Request `ACK_MESSAGE` (200051).
    pub struct AckMessageRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
        topic: &'a str = b"topic",
        queue_id: i32 = b"queueId",
        /// Offset in the queue.
        offset: i64 = b"offset",
        /// A [`ReceiptHandle`].
        extra_info: &'a str = b"extraInfo",
    }

    /// Request `CHANGE_MESSAGE_INVISIBLETIME` (200053). It also carries the fields of [`AckMessageRequest`].
    pub struct ChangeInvisibleTimeRequest<'a> {
        /// When the message becomes visible again, ms from now.
        invisible_time: i64 = b"invisibleTime",
        /// If true, this delivery does not count towards the message's retry limit.
        suspend: bool = b"suspend" or false,
        /// mini-MQ only: how to treat a failed message. `reject` makes it a dead letter. `retry` delivers it again, or
        /// makes it a dead letter if this was its last attempt. With `retry`, a negative `invisible_time` selects the
        /// backoff of the group's retry policy. Without this field, only the invisible time changes.
        outcome: Option<&'a str> = b"outcome",
        /// mini-MQ only: overrides the group's `retryMaxTimes`.
        max_reconsume_times: Option<i32> = b"maxReconsumeTimes",
    }
}

/// Identifies one delivery of a message. Clients build it from the fields of `PopMessageResponse`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReceiptHandle<'a> {
    /// The time of the delivery, ms.
    pub pop_time: i64,
    /// How long the message stays hidden, in ms from `pop_time`.
    pub invisible_time: i64,
    /// A copy of `PopMessageResponse::revive_qid`.
    pub revive_qid: i32,
    pub broker_name: &'a str,
    pub queue_id: i32,
    /// Offset in the queue.
    pub offset: i64,
}

impl<'a> ReceiptHandle<'a> {
    /// Reads `startOffset popTime invisibleTime reviveQid retry brokerName queueId offset`. Ignores any further fields,
    /// which a proxy may have appended.
    pub fn parse(text: &'a str) -> Option<Self> {
        // `skip(1)` passes over `startOffset`, and `nth(1)` over `retry`.
        let mut fields = text.split(' ').skip(1);
        Some(Self {
            pop_time: fields.next()?.parse().ok()?,
            invisible_time: fields.next()?.parse().ok()?,
            revive_qid: fields.next()?.parse().ok()?,
            broker_name: fields.nth(1)?,
            queue_id: fields.next()?.parse().ok()?,
            offset: fields.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for ReceiptHandle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            pop_time,
            invisible_time,
            revive_qid,
            broker_name,
            queue_id,
            offset,
        } = self;
        // `startOffset` is written as the message's own offset, and `retry` as 0.
        write!(
            f,
            "{offset} {pop_time} {invisible_time} {revive_qid} 0 {broker_name} {queue_id} {offset}"
        )
    }
}

/// In a POP request: the maximum offset of each queue when the consumer started, comma-separated in the order of the
/// queue ids. A new group that consumes only new messages starts at these offsets.
pub const QUEUE_ENDS_FIELD: &str = "queueEnds";

/// In a POP request: a new group starts at the first message that was stored at or after this time, in ms since 1970.
pub const START_TIME_FIELD: &str = "startTime";

/// In a POP request or in `QUERY_CONSUMER_OFFSET`: a new group starts at the end even if the topic is young. Without
/// this field, RocketMQ's rule gives the group all messages of a topic that is still wholly in memory.
pub const STRICT_END_FIELD: &str = "strictEnd";
