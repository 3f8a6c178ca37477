//! Headers of the requests that a broker sends to clients, as in RocketMQ 4.9.8. Admin requests that a broker forwards
//! to clients, such as an offset reset, keep their headers and are not listed here.

use super::header;

header! {
    /// Request `CHECK_TRANSACTION_STATE` (39): asks a producer for the outcome of a transaction. The body is the half
    /// message.
    pub struct CheckTransactionStateRequest<'a> {
        /// Queue offset of the half message.
        tran_state_table_offset: i64 = b"tranStateTableOffset",
        /// Commit-log offset of the half message.
        commit_log_offset: i64 = b"commitLogOffset",
        /// The message's unique key.
        msg_id: Option<&'a str> = b"msgId",
        /// The same value as `msg_id`.
        transaction_id: Option<&'a str> = b"transactionId",
        /// The offset id of the half message.
        offset_msg_id: Option<&'a str> = b"offsetMsgId",
        bname: Option<&'a str> = b"bname",
    }

    /// Request `NOTIFY_CONSUMER_IDS_CHANGED` (40): the group's members have changed, so the consumer should rebalance.
    pub struct NotifyConsumerIdsChangedRequest<'a> {
        consumer_group: &'a str = b"consumerGroup",
    }

    /// Request `PUSH_REPLY_MESSAGE_TO_CLIENT` (326): delivers the reply in request-reply messaging. The body is the
    /// reply.
    pub struct ReplyMessageRequest<'a> {
        /// Producer group of the replying side.
        producer_group: &'a str = b"producerGroup",
        /// Reply topic.
        topic: &'a str = b"topic",
        /// The template for auto-created topics, copied from the request that sent the reply.
        default_topic: &'a str = b"defaultTopic",
        /// The queue count for auto-created topics, copied from the request that sent the reply.
        default_topic_queue_nums: i32 = b"defaultTopicQueueNums",
        queue_id: i32 = b"queueId",
        sys_flag: i32 = b"sysFlag",
        /// When the reply was created, in ms since 1970 by its sender's clock.
        born_timestamp: i64 = b"bornTimestamp",
        /// The application's flag.
        flag: i32 = b"flag",
        /// The message's properties, encoded as one string.
        properties: Option<&'a str> = b"properties",
        /// Times consumed before.
        reconsume_times: Option<i32> = b"reconsumeTimes",
        /// RocketMQ's client setting `unitMode`.
        unit_mode: bool = b"unitMode" or false,
        /// Who replied, `ip:port`.
        born_host: &'a str = b"bornHost",
        /// The broker, `ip:port`.
        store_host: &'a str = b"storeHost",
        /// When the broker handled the reply, in ms since 1970.
        store_timestamp: i64 = b"storeTimestamp",
    }
}
