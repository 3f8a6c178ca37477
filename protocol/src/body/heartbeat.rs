//! The JSON body of a client's `HEART_BEAT` request (code 34; `HeartbeatData` of RocketMQ 4.9.8), and the subscription
//! types that other bodies use too.

use super::{body, wire_enum};

wire_enum! {
    /// How a consumer gets its messages.
    pub enum ConsumeType {
        /// The application pulls.
        ConsumeActively = "CONSUME_ACTIVELY",
        /// The client pushes messages to a listener.
        ConsumePassively = "CONSUME_PASSIVELY",
        /// Receive (POP) mode of 5.x clients.
        ConsumePop = "CONSUME_POP",
    }
}

wire_enum! {
    /// Whether the members of a group share the queues.
    pub enum MessageModel {
        /// Every member gets every message.
        Broadcasting = "BROADCASTING",
        /// Each message goes to one member.
        Clustering = "CLUSTERING",
    }
}

wire_enum! {
    /// Where a group without a stored offset begins.
    pub enum ConsumeFromWhere {
        /// At the end.
        ConsumeFromLastOffset = "CONSUME_FROM_LAST_OFFSET",
        /// Treated like [`ConsumeFromWhere::ConsumeFromLastOffset`].
        ConsumeFromLastOffsetAndFromMinWhenBootFirst = "CONSUME_FROM_LAST_OFFSET_AND_FROM_MIN_WHEN_BOOT_FIRST",
        /// Treated like [`ConsumeFromWhere::ConsumeFromLastOffset`].
        ConsumeFromMinOffset = "CONSUME_FROM_MIN_OFFSET",
        /// Treated like [`ConsumeFromWhere::ConsumeFromLastOffset`].
        ConsumeFromMaxOffset = "CONSUME_FROM_MAX_OFFSET",
        /// At the beginning.
        ConsumeFromFirstOffset = "CONSUME_FROM_FIRST_OFFSET",
        /// At a time the consumer was configured with.
        ConsumeFromTimestamp = "CONSUME_FROM_TIMESTAMP",
    }
}

body! {
    /// A consumer's subscription to one topic.
    #[derive(Eq)]
    pub struct SubscriptionData: Fastjson {
        /// Whether a separate filter server does the filtering. `sub_string` is then the filter's class name.
        class_filter_mode: bool = "classFilterMode";
        /// The Java hash code of each tag, as computed by the client. A receiver should recompute the codes from
        /// `tags_set`.
        code_set: Vec<i32> = "codeSet";
        /// `TAG` or `SQL92`.
        expression_type: String = "expressionType", default "TAG".to_owned();
        /// The subscription expression: `*`, tags such as `A || B`, an SQL92 text, or a class name.
        sub_string: String = "subString";
        /// A timestamp that orders the subscription's versions. The Java client sends milliseconds, the Go client
        /// nanoseconds.
        sub_version: i64 = "subVersion";
        /// The tags of a tag expression.
        tags_set: Vec<String> = "tagsSet";
        /// Topic.
        topic: String = "topic";
    }
}

body! {
    /// A producer group of the client.
    #[derive(Eq)]
    pub struct ProducerData: Fastjson {
        /// The group.
        group_name: String = "groupName";
    }
}

body! {
    /// A consumer group of the client.
    #[derive(Eq)]
    pub struct ConsumerData: Fastjson {
        /// Where to start without a stored offset. `None` for unknown names (Go sends `UNKNOWN`).
        consume_from_where: Option<ConsumeFromWhere> = "consumeFromWhere";
        /// Pull or push.
        consume_type: Option<ConsumeType> = "consumeType";
        /// The group.
        group_name: String = "groupName";
        /// Shared or broadcast.
        message_model: Option<MessageModel> = "messageModel";
        /// One subscription per topic.
        subscription_data_set: Vec<SubscriptionData> = "subscriptionDataSet";
        /// Whether the consumer runs in unit mode.
        unit_mode: bool = "unitMode";
    }
}

body! {
    /// The heartbeat that a client sends every 30 s to each broker it uses.
    #[derive(Eq)]
    pub struct HeartbeatData: Fastjson {
        /// The client's id, in the form `ip@instance[@unit]`.
        client_id: String = "clientID";
        /// Consumer groups.
        consumer_data_set: Vec<ConsumerData> = "consumerDataSet";
        /// Producer groups.
        producer_data_set: Vec<ProducerData> = "producerDataSet";
    }
}
