//! Headers for pulls, message lookups and queue offsets (`RequestCode` of RocketMQ 4.9.8).

use super::header;

header! {
    /// Request `PULL_MESSAGE` (11), for brokers and filter servers. Request `LITE_PULL_MESSAGE` (361) means the same.
    pub struct PullMessageRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
        topic: &'a str = b"topic",
        queue_id: i32 = b"queueId",
        /// The queue offset to read from.
        queue_offset: i64 = b"queueOffset",
        /// The maximum number of messages to return.
        max_msg_nums: i32 = b"maxMsgNums",
        /// The pull's flag bits (`sys_flag::pull`).
        sys_flag: i32 = b"sysFlag",
        /// The consumer offset to commit for the group, if `sys_flag` has the commit bit.
        commit_offset: i64 = b"commitOffset",
        /// How long the broker may wait for messages (long poll).
        suspend_timeout_millis: i64 = b"suspendTimeoutMillis",
        /// The filter expression, if `sys_flag` has the subscription bit.
        subscription: Option<&'a str> = b"subscription",
        /// Version of the consumer's subscription.
        sub_version: i64 = b"subVersion",
        /// `TAG` (the default) or `SQL92`.
        expression_type: Option<&'a str> = b"expressionType",
        /// The maximum number of bytes to return (5.x).
        max_msg_bytes: Option<i32> = b"maxMsgBytes",
        bname: Option<&'a str> = b"bname",
    }

    /// The answer to a pull, sent with `SUCCESS`, `PULL_NOT_FOUND`, `PULL_RETRY_IMMEDIATELY` and `PULL_OFFSET_MOVED`.
    pub struct PullMessageResponse {
        /// The id of the broker to pull from next; 0 is the master.
        suggest_which_broker_id: i64 = b"suggestWhichBrokerId",
        /// Offset to pull next.
        next_begin_offset: i64 = b"nextBeginOffset",
        /// First offset of the queue.
        min_offset: i64 = b"minOffset",
        /// One past the last offset of the queue.
        max_offset: i64 = b"maxOffset",
    }

    /// Request `QUERY_MESSAGE` (12).
    pub struct QueryMessageRequest<'a> {
        topic: &'a str = b"topic",
        /// A key of the message, or its unique key.
        key: &'a str = b"key",
        /// The maximum number of messages to return.
        max_num: i32 = b"maxNum",
        /// The earliest store time, ms.
        begin_timestamp: i64 = b"beginTimestamp",
        /// The latest store time, ms.
        end_timestamp: i64 = b"endTimestamp",
        /// Whether `key` is a message's unique key. Then the broker's own limit replaces `max_num`.
        unique_key_query: Option<bool> = b"_UNIQUE_KEY_QUERY",
    }

    /// The answer to `QUERY_MESSAGE` (12), sent with `SUCCESS` and `QUERY_NOT_FOUND`.
    pub struct QueryMessageResponse {
        /// Store time of the last message indexed.
        index_last_update_timestamp: i64 = b"indexLastUpdateTimestamp",
        /// Commit-log offset of the last message indexed.
        index_last_update_phyoffset: i64 = b"indexLastUpdatePhyoffset",
    }

    /// Request `QUERY_CONSUMER_OFFSET` (14).
    pub struct QueryConsumerOffsetRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
        topic: &'a str = b"topic",
        queue_id: i32 = b"queueId",
        /// If false, the answer is `QUERY_NOT_FOUND` instead of offset 0 when no offset is stored (5.x).
        set_zero_if_not_found: Option<bool> = b"setZeroIfNotFound",
        bname: Option<&'a str> = b"bname",
    }

    /// Answer to `QUERY_CONSUMER_OFFSET` (14).
    pub struct QueryConsumerOffsetResponse {
        /// Queue offset to consume next.
        offset: i64 = b"offset",
    }

    /// Request `UPDATE_CONSUMER_OFFSET` (15).
    pub struct UpdateConsumerOffsetRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
        topic: &'a str = b"topic",
        queue_id: i32 = b"queueId",
        /// Queue offset to consume next.
        commit_offset: i64 = b"commitOffset",
        bname: Option<&'a str> = b"bname",
    }

    /// Request `SEARCH_OFFSET_BY_TIMESTAMP` (29).
    pub struct SearchOffsetRequest<'a> {
        topic: &'a str = b"topic",
        queue_id: i32 = b"queueId",
        /// Store time, ms.
        timestamp: i64 = b"timestamp",
        /// `LOWER` finds the first message at or after that time, and `UPPER` the last at or before it (5.x). Without
        /// this field, the nearest message is found.
        boundary_type: Option<&'a str> = b"boundaryType",
        bname: Option<&'a str> = b"bname",
    }

    /// Answer to `SEARCH_OFFSET_BY_TIMESTAMP` (29).
    pub struct SearchOffsetResponse {
        /// Queue offset.
        offset: i64 = b"offset",
    }

    /// Request `GET_MAX_OFFSET` (30).
    pub struct GetMaxOffsetRequest<'a> {
        topic: &'a str = b"topic",
        queue_id: i32 = b"queueId",
        bname: Option<&'a str> = b"bname",
    }

    /// Answer to `GET_MAX_OFFSET` (30).
    pub struct GetMaxOffsetResponse {
        /// One past the last offset of the queue.
        offset: i64 = b"offset",
    }

    /// Request `GET_MIN_OFFSET` (31).
    pub struct GetMinOffsetRequest<'a> {
        topic: &'a str = b"topic",
        queue_id: i32 = b"queueId",
        bname: Option<&'a str> = b"bname",
    }

    /// Answer to `GET_MIN_OFFSET` (31).
    pub struct GetMinOffsetResponse {
        /// First offset of the queue.
        offset: i64 = b"offset",
    }

    /// Request `GET_EARLIEST_MSG_STORETIME` (32).
    pub struct GetEarliestMsgStoretimeRequest<'a> {
        topic: &'a str = b"topic",
        queue_id: i32 = b"queueId",
        bname: Option<&'a str> = b"bname",
    }

    /// Answer to `GET_EARLIEST_MSG_STORETIME` (32).
    pub struct GetEarliestMsgStoretimeResponse {
        /// Store time of the queue's first message in ms, or −1 if it has none.
        timestamp: i64 = b"timestamp",
    }

    /// Request `VIEW_MESSAGE_BY_ID` (33).
    pub struct ViewMessageRequest {
        /// Commit-log offset.
        offset: i64 = b"offset",
    }
}

/// In `QUERY_CONSUMER_OFFSET`: if the group has no offset, the consumer will read the topic from its beginning.
pub const FROM_BEGINNING_FIELD: &str = "fromBeginning";

/// In `UPDATE_CONSUMER_OFFSET`: an operator has chosen this offset, and the group's consumers must continue from it.
pub const SEEK_FIELD: &str = "seek";

/// In `RESET_CONSUMER_CLIENT_OFFSET`: the broker's time in ms. No message below the new offsets is younger, unless the
/// queue has been replaced since.
pub const SEEK_TIME_FIELD: &str = "seekTime";

/// In `UPDATE_CONSUMER_OFFSET`: the offset comes from a consumer, not from an operator, so it may be outdated.
pub const BY_CONSUMER_FIELD: &str = "byConsumer";

/// In `QUERY_CONSUMER_OFFSET` from another broker set: the group is new at the sending set, and its start position
/// there is the time this many ms ago. If the group is new at the receiving set too, it starts there at the same time.
/// The value is an age so that the two clocks need not agree.
pub const STARTED_MS_AGO_FIELD: &str = "startedMillisAgo";
