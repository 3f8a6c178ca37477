//! JSON answers to mini-MQ's diagnostic requests (codes 31000 to 31004).

use super::{MessageQueue, body};
use std::collections::BTreeMap;

body! {
    /// A damaged range of the commit log, which is never returned to consumers.
    #[derive(Eq)]
    pub struct DamagedRecordBody: Standard {
        /// The log offset at which the range starts.
        from: i64 = "from";
        /// The queue of the record, if the start of the record is intact.
        queue: Option<MessageQueue> = "queue";
        /// The record's queue offset; −1 if unknown.
        queue_offset: i64 = "queueOffset";
        /// What is wrong.
        reason: String = "reason";
        /// The log offset at which the range ends, exclusive.
        to: i64 = "to";
    }
}

body! {
    /// Answer to GET_DAMAGED_RECORDS (31000).
    #[derive(Eq)]
    pub struct DamagedRecordList: Standard, large {
        /// The damaged ranges, sorted by log offset.
        records: Vec<DamagedRecordBody> = "records";
    }
}

body! {
    /// A member whose subscription differs from that of its group.
    #[derive(Eq)]
    pub struct MixedMember: Standard {
        /// Its client id.
        client_id: String = "clientId";
        /// For how long the group's subscriptions have differed. `None` if the broker does not say.
        lasted_ms: Option<i64> = "lastedMillis";
        /// The topics in which its subscription differs.
        topics: Vec<String> = "topics";
    }
}

body! {
    /// Answer to GET_MIXED_SUBSCRIPTIONS (31001).
    #[derive(Eq)]
    pub struct MixedSubscriptions: Standard, large {
        /// Group → its members with a differing subscription.
        groups: BTreeMap<String, Vec<MixedMember>> = "groups";
    }
}

body! {
    /// The long polls that are waiting for messages of one queue.
    #[derive(Eq)]
    pub struct HeldPullBody: Standard {
        /// The number of pulls.
        count: i64 = "count";
        /// The longest wait so far, ms.
        longest_ms: i64 = "longestMs";
        /// The queue.
        queue: MessageQueue = "queue";
    }
}

body! {
    /// Answer to GET_HELD_PULLS (31002).
    #[derive(Eq)]
    pub struct HeldPullList: Standard, large {
        /// One entry per queue.
        pulls: Vec<HeldPullBody> = "pulls";
    }
}

body! {
    /// A timed message that has not been delivered yet, or the message of an open transaction.
    #[derive(Eq)]
    pub struct WaitingMessage: Standard {
        /// Bytes of its body as it is stored.
        body_length: i64 = "bodyLength";
        /// When it was sent, ms since 1970.
        born_timestamp: i64 = "bornTimestamp";
        /// The broker that stores the message.
        broker_name: String = "brokerName";
        /// When it is due, ms since 1970. 0 for a transaction.
        due_timestamp: i64 = "dueTimestamp";
        /// The id that its producer gave it.
        id: String = "id";
        /// Its keys, separated by spaces.
        keys: String = "keys";
        /// The offset id of the waiting record.
        offset_id: String = "offsetId";
        /// The producer group of a transaction.
        producer_group: Option<String> = "producerGroup";
        /// The queue to which it will be delivered.
        queue_id: i32 = "queueId";
        /// The handle for recalling the message. `None` if the message has no id.
        recall_handle: Option<String> = "recallHandle";
        /// Its tag.
        tags: String = "tags";
        /// The message's offset in the broker's internal queue of timed messages, or of half messages.
        timer_offset: i64 = "timerOffset";
    }
}

body! {
    /// Answer to GET_WAITING_MESSAGES (31004).
    #[derive(Eq)]
    pub struct WaitingMessageList: Standard, large {
        /// The `timer_offset` of the message after which the next page begins. `None` on the last page.
        last_offset: Option<i64> = "lastOffset";
        /// The due time of the message at `last_offset`.
        last_timestamp: Option<i64> = "lastTimestamp";
        /// The messages, in order of delivery.
        messages: Vec<WaitingMessage> = "messages";
    }
}

body! {
    /// A consumer's lock on a queue, for ordered consumption.
    #[derive(Eq)]
    pub struct QueueLockBody: Standard {
        /// The client that holds the lock.
        client_id: String = "clientId";
        /// The consumer group of the lock.
        group: String = "group";
        /// The queue.
        queue: MessageQueue = "queue";
        /// When it was last taken or refreshed, ms since 1970.
        refreshed_timestamp: i64 = "refreshedTimestamp";
    }
}

body! {
    /// Answer to GET_QUEUE_LOCKS (31003).
    #[derive(Eq)]
    pub struct QueueLockList: Standard, large {
        /// All locks.
        locks: Vec<QueueLockBody> = "locks";
    }
}
