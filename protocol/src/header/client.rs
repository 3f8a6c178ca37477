//! Headers of requests to a broker about group membership and transactions (`RequestCode` of RocketMQ 4.9.8).

use super::header;

header! {
    /// Request `UNREGISTER_CLIENT` (35). C++ clients send an empty text for a missing group.
    pub struct UnregisterClientRequest<'a> {
        client_id: &'a str = b"clientID",
        /// The producer group that the client leaves.
        producer_group: Option<&'a str> = b"producerGroup",
        /// The consumer group that the client leaves.
        consumer_group: Option<&'a str> = b"consumerGroup",
    }

    /// Request `GET_CONSUMER_LIST_BY_GROUP` (38).
    pub struct GetConsumerListByGroupRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
    }

    /// Request `END_TRANSACTION` (37): commits or rolls back a half message. The remark may give a reason.
    pub struct EndTransactionRequest<'a> {
        producer_group: &'a str = b"producerGroup",
        /// Queue offset of the half message.
        tran_state_table_offset: i64 = b"tranStateTableOffset",
        /// Commit-log offset of the half message.
        commit_log_offset: i64 = b"commitLogOffset",
        /// [`TRANSACTION_UNKNOWN`], [`TRANSACTION_COMMIT`] or [`TRANSACTION_ROLLBACK`].
        commit_or_rollback: i32 = b"commitOrRollback",
        /// Whether the producer sends this request in reply to a transaction check.
        from_transaction_check: bool = b"fromTransactionCheck" or false,
        /// The message's unique key.
        msg_id: &'a str = b"msgId",
        transaction_id: Option<&'a str> = b"transactionId",
        bname: Option<&'a str> = b"bname",
    }

    /// Request `RESUME_CHECK_HALF_MESSAGE` (323): restarts the transaction checks of a half message in
    /// `TRANS_CHECK_MAX_TIME_TOPIC`, where the broker puts the messages that it has stopped checking.
    pub struct ResumeCheckHalfMessageRequest<'a> {
        /// The message's offset id.
        msg_id: Option<&'a str> = b"msgId",
    }
}

/// `commitOrRollback`: not decided. Such a request gets no answer.
pub const TRANSACTION_UNKNOWN: i32 = 0;
/// `commitOrRollback`: deliver the message.
pub const TRANSACTION_COMMIT: i32 = 8;
/// `commitOrRollback`: discard the message.
pub const TRANSACTION_ROLLBACK: i32 = 12;

/// A header field that mini-MQ adds to a request to lock queues: the consumer also takes over the locks of clients that
/// have left the group. A broker that supports the field echoes it in its answer.
pub const FROM_FORMER_MEMBERS: &str = "fromFormerMembers";
/// A header field that mini-MQ adds to the answer to such a request: its topics with `message.type=FIFO`, with commas
/// between them.
pub const FIFO_TOPICS: &str = "fifoTopics";

/// In a request for the members of a group: asks the broker to compare the members' subscriptions to this topic,
/// instead of listing the members. The answer has [`MISMATCH_FIELD`] if the subscriptions differ.
pub const COMPARE_FIELD: &str = "compareTopic";

/// The answer field that holds a [`Mismatch`].
pub const MISMATCH_FIELD: &str = "mismatch";

crate::body::wire_enum! {
    /// How the subscriptions of a group's members to one topic differ.
    pub enum Mismatch {
        /// The members subscribe with different expressions.
        Filters = "filters",
        /// Some members do not subscribe to the topic.
        Topics = "topics",
    }
}
