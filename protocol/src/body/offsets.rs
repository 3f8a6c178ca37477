//! JSON tables of consumer offsets and delay-level offsets, as sent to slaves and stored in files
//! (`OffsetSerializeWrapper` of RocketMQ 4.9.8), and the event that reports a pull outside a queue's range.

use super::{MessageQueue, body};
use std::collections::BTreeMap;

body! {
    /// Offsets of all groups: the answer to `GET_ALL_CONSUMER_OFFSET` (43), and the content of the files
    /// `consumerOffset.json` and `lmqConsumerOffset.json`.
    #[derive(Eq)]
    pub struct ConsumerOffsetWrapper: Standard, large {
        /// `topic@group` → offset, for light message queues (LMQ); `None` if that feature is off.
        lmq_offset_table: Option<BTreeMap<String, i64>> = "lmqOffsetTable";
        /// `topic@group` → queue id → offset.
        offset_table: BTreeMap<String, BTreeMap<i32, i64>> = "offsetTable";
    }
}

body! {
    /// The delivery progress of each delay level: the answer to `GET_ALL_DELAY_OFFSET` (45), and the content of the
    /// file `delayOffset.json`.
    #[derive(Eq)]
    pub struct DelayOffsetWrapper: Standard {
        /// Delay level → offset.
        offset_table: BTreeMap<i32, i64> = "offsetTable";
    }
}

body! {
    /// Offsets of a broadcast consumer in its own file `offsets.json`.
    #[derive(Eq)]
    pub struct LocalOffsetTable: Fastjson, large {
        /// Queue → offset.
        offset_table: BTreeMap<MessageQueue, i64> = "offsetTable";
    }
}

body! {
    /// Body of the messages in topic `OFFSET_MOVED_EVENT`.
    #[derive(Eq)]
    pub struct OffsetMovedEvent: Fastjson {
        /// The group.
        consumer_group: String = "consumerGroup";
        /// The queue.
        message_queue: MessageQueue = "messageQueue";
        /// The corrected offset, at which the group continues.
        offset_new: i64 = "offsetNew";
        /// The offset that the consumer requested.
        offset_request: i64 = "offsetRequest";
    }
}
