//! JSON bodies for receive mode (POP in RocketMQ 5.x). A *receipt handle* is the token that comes with a received
//! message.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{MessageModel, MessageQueue, body};

body! {
    /// Acknowledges several messages of one queue that were delivered in the same POP response.
    pub struct BatchAck: Fastjson {
        /// A bitmap of the acknowledged offsets in Base64, lowest bit first. Bit `i` stands for the offset
        /// `start_offset + i`.
        bits: String = "b";
        /// Consumer group.
        group: String = "c";
        /// How long the messages stay hidden, in ms. Copied from the receipt handles.
        invisible_time: i64 = "it";
        /// The delivery time in ms since 1970, copied from the receipt handles.
        pop_time: i64 = "pt";
        /// Queue.
        queue_id: i32 = "q";
        /// `"0"` unless the messages came from a retry topic. Copied from the receipt handles.
        retry: String = "r", default "0".to_owned();
        /// The id of RocketMQ's internal queue for redeliveries, copied from the receipt handles.
        revive_qid: i32 = "rq";
        /// The queue offset that bit 0 of `bits` stands for.
        start_offset: i64 = "so";
        /// Topic.
        topic: String = "t";
    }
}

impl BatchAck {
    /// The maximum distance between the offsets of one `BatchAck`.
    pub const SPAN: i64 = 1 << 16;

    /// Sets the offsets, which must be ascending and lie within [`Self::SPAN`].
    pub fn set_offsets(&mut self, offsets: &[i64]) {
        self.start_offset = offsets.first().copied().unwrap_or(0);
        let mut bytes = Vec::new();
        for bit in offsets
            .iter()
            .map(|offset| (offset - self.start_offset) as usize)
        {
            bytes.resize(bit / 8 + 1, 0_u8);
            bytes[bit / 8] |= 1 << (bit % 8);
        }
        self.bits = STANDARD.encode(bytes);
    }

    /// The acknowledged offsets. `None` if `bits` is not valid Base64.
    pub fn offsets(&self) -> Option<impl Iterator<Item = i64> + use<>> {
        let (bytes, start) = (STANDARD.decode(&self.bits).ok()?, self.start_offset);
        let bits = (0..bytes.len() * 8).filter(move |bit| bytes[bit / 8] >> (bit % 8) & 1 == 1);
        Some(bits.map(move |bit| start.saturating_add(bit as i64)))
    }
}

body! {
    /// Request `BATCH_ACK_MESSAGE` (200151).
    pub struct BatchAckRequest: Fastjson {
        /// The acknowledgements.
        acks: Vec<BatchAck> = "acks";
        /// The broker that has handed out the messages.
        broker_name: String = "brokerName";
    }
}

body! {
    /// Request `QUERY_ASSIGNMENT` (400).
    pub struct QueryAssignmentRequest: Fastjson {
        /// Client id of the group member.
        client_id: String = "clientId";
        /// Consumer group.
        consumer_group: String = "consumerGroup";
        /// Whether the members share the messages.
        message_model: Option<MessageModel> = "messageModel";
        /// How queues are allocated: `AVG` (contiguous ranges) or `AVG_BY_CIRCLE` (round-robin).
        strategy_name: String = "strategyName";
        /// Topic.
        topic: String = "topic";
    }
}

body! {
    /// A queue that is assigned to a group member.
    pub struct Assignment: Fastjson {
        /// The queue. A queue id of -1 means all queues of that broker.
        message_queue: MessageQueue = "messageQueue";
        /// `PULL` or `POP`.
        mode: String = "mode";
    }
}

body! {
    /// Answer to `QUERY_ASSIGNMENT` (400).
    pub struct Assignments: Fastjson, large {
        /// `None` while the broker cannot determine the assignment.
        assignments: Option<Vec<Assignment>> = "messageQueueAssignments";
    }
}

body! {
    /// Request `SET_MESSAGE_REQUEST_MODE` (401).
    pub struct SetModeRequest: Fastjson {
        /// Consumer group.
        consumer_group: String = "consumerGroup";
        /// `PULL` or `POP`.
        mode: String = "mode";
        /// In POP mode, each member also receives from the queues of this many other members. 0 means all queues.
        pop_share_queue_num: i32 = "popShareQueueNum";
        /// Topic.
        topic: String = "topic";
    }
}

body! {
    /// A consumer that has received messages, and has neither settled them nor lost them to another consumer.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Recipient: Standard {
        /// The number of these messages.
        in_flight: i64 = "inFlight";
        /// The client id of a proxy's client, or the address of any other consumer.
        name: String = "name";
        /// When it got the earliest of them, ms since 1970.
        since_timestamp: i64 = "sinceTimestamp";
    }
}

body! {
    /// A group's progress in one queue that it consumes in receive mode.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ReceivedQueue: Standard {
        /// Whether the group has reached its limit of in-flight messages at this broker.
        at_limit: bool = "atLimit";
        /// Offset of the first message that the broker has not yet considered for delivery.
        cursor: i64 = "cursor";
        /// Messages that were handed out, and are not acknowledged.
        in_flight: i64 = "inFlight";
        /// How often the first message that is not acknowledged has been handed out.
        oldest_attempts: i64 = "oldestAttempts";
        /// Whether that message is received in order, so that it holds up its message group.
        oldest_is_ordered: bool = "oldestIsOrdered";
        /// Offset of that message.
        oldest_offset: i64 = "oldestOffset";
        /// When that message was stored, ms since 1970. 0 if there is none.
        oldest_timestamp: i64 = "oldestTimestamp";
        /// Whether that message has failed, and waits for its retry.
        oldest_waits_for_retry: bool = "oldestWaitsForRetry";
        /// The queue.
        queue: MessageQueue = "queue";
        /// Who has the messages in flight. A new master does not know that for earlier deliveries.
        recipients: Vec<Recipient> = "recipients";
        /// Messages that were not handed out yet.
        waiting: i64 = "waiting";
    }
}

body! {
    /// Answer to `GET_RECEIVED_QUEUES` (31008).
    pub struct ReceivedQueues: Standard, large {
        /// The queues, sorted by topic and queue id.
        queues: Vec<ReceivedQueue> = "queues";
    }
}
