//! The bodies in which a consumer reports on itself: the answers to `GET_CONSUMER_RUNNING_INFO` (307) and
//! `CONSUME_MESSAGE_DIRECTLY` (309), as in RocketMQ 4.9.8.

use super::{MessageQueue, SubscriptionData, body, wire_enum};
use std::collections::BTreeMap;

body! {
    /// State of one queue in a consumer. Offsets are queue offsets, times are ms since 1970.
    #[derive(Copy, Eq)]
    pub struct ProcessQueueInfo: Fastjson {
        /// Messages fetched and not yet consumed.
        cached_msg_count: i32 = "cachedMsgCount";
        /// Largest offset of the cached messages.
        cached_msg_max_offset: i64 = "cachedMsgMaxOffset";
        /// Smallest offset of the cached messages.
        cached_msg_min_offset: i64 = "cachedMsgMinOffset";
        /// Size of the cached messages, MiB.
        cached_msg_size_in_mib: i32 = "cachedMsgSizeInMiB";
        /// The offset that the consumer would commit now.
        commit_offset: i64 = "commitOffset";
        /// Whether the queue has been assigned to another consumer. Java misspells the name; Go writes `dropped`.
        dropped: bool = "droped" | "dropped";
        /// Last time messages were consumed.
        last_consume_timestamp: i64 = "lastConsumeTimestamp";
        /// Last time the queue was locked at the broker.
        last_lock_timestamp: i64 = "lastLockTimestamp";
        /// Last pull.
        last_pull_timestamp: i64 = "lastPullTimestamp";
        /// The queue is locked at the broker.
        locked: bool = "locked";
        /// Messages that an ordered consumer is processing. Despite the name, they are unrelated to transactional
        /// messages.
        transaction_msg_count: i32 = "transactionMsgCount";
        /// Largest offset of the messages being processed.
        transaction_msg_max_offset: i64 = "transactionMsgMaxOffset";
        /// Smallest offset of the messages being processed.
        transaction_msg_min_offset: i64 = "transactionMsgMinOffset";
        /// How often an unlock was postponed.
        try_unlock_times: i64 = "tryUnlockTimes";
    }
}

body! {
    /// A consumer's throughput and latency on one topic. Times are in ms.
    #[derive(Copy)]
    pub struct ConsumeStatus: Fastjson {
        /// Messages failed in the last hour.
        consume_failed_msgs: i64 = "consumeFailedMsgs";
        /// Failed messages per second.
        consume_failed_tps: f64 = "consumeFailedTPS";
        /// Consumed messages per second.
        consume_ok_tps: f64 = "consumeOKTPS";
        /// Time to consume a batch.
        consume_rt: f64 = "consumeRT";
        /// Time of a pull.
        pull_rt: f64 = "pullRT";
        /// Pulled messages per second.
        pull_tps: f64 = "pullTPS";
    }
}

body! {
    /// Answer to GET_CONSUMER_RUNNING_INFO (307). A broker relays the bytes without reading them.
    pub struct ConsumerRunningInfo: Fastjson, large {
        /// Stack traces, if asked for.
        jstack: Option<String> = "jstack";
        /// Queue → its state in the consumer.
        mq_table: BTreeMap<MessageQueue, ProcessQueueInfo> = "mqTable";
        /// The consumer's settings. Their keys are the constants of this type, such as
        /// [`ConsumerRunningInfo::CONSUME_TYPE`].
        properties: BTreeMap<String, String> = "properties";
        /// Topic → throughput and latency.
        status_table: BTreeMap<String, ConsumeStatus> = "statusTable";
        /// The subscriptions.
        subscription_set: Vec<SubscriptionData> = "subscriptionSet";
    }
}

impl ConsumerRunningInfo {
    /// Name server addresses, each followed by `;`.
    pub const NAMESERVER_ADDR: &'static str = "PROP_NAMESERVER_ADDR";
    /// Size of the thread pool.
    pub const THREADPOOL_CORE_SIZE: &'static str = "PROP_THREADPOOL_CORE_SIZE";
    /// `true` for ordered consumption.
    pub const CONSUME_ORDERLY: &'static str = "PROP_CONSUMEORDERLY";
    /// Name of a [`ConsumeType`](super::ConsumeType).
    pub const CONSUME_TYPE: &'static str = "PROP_CONSUME_TYPE";
    /// Name of the client's version.
    pub const CLIENT_VERSION: &'static str = "PROP_CLIENT_VERSION";
    /// Start time, ms since 1970.
    pub const CONSUMER_START_TIMESTAMP: &'static str = "PROP_CONSUMER_START_TIMESTAMP";
    /// This key marks a consumer in receive (POP) mode. Such a consumer does not report its real consume type, because
    /// the tools of RocketMQ 4.x fail on `CONSUME_POP`.
    pub const RECEIVES: &'static str = "PROP_RECEIVES";
}

wire_enum! {
    /// The result of consuming one message at an admin tool's request (`CONSUME_MESSAGE_DIRECTLY`).
    pub enum ConsumeMessageResult {
        /// Consumed.
        Success = "CR_SUCCESS",
        /// To be consumed later.
        Later = "CR_LATER",
        /// Rolled back.
        Rollback = "CR_ROLLBACK",
        /// Committed.
        Commit = "CR_COMMIT",
        /// The listener failed.
        ThrowException = "CR_THROW_EXCEPTION",
        /// The listener gave no result.
        ReturnNull = "CR_RETURN_NULL",
    }
}

body! {
    /// Answer to CONSUME_MESSAGE_DIRECTLY (309). A broker relays the bytes without reading them.
    #[derive(Eq)]
    pub struct ConsumeMessageDirectlyResult: Fastjson {
        /// Whether the client commits offsets itself.
        auto_commit: bool = "autoCommit", default true;
        /// The result. The Go client sends the variant's ordinal instead of its name.
        consume_result: Option<ConsumeMessageResult> = "consumeResult";
        /// Consumed by an ordered listener.
        order: bool = "order";
        /// Text of the failure.
        remark: Option<String> = "remark";
        /// Time taken, ms.
        spent_time_mills: i64 = "spentTimeMills";
    }
}
