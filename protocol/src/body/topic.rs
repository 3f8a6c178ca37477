//! The JSON form of a broker's table of topics.

use super::{Attributes, body, wire_enum};
use std::collections::BTreeMap;

body! {
    /// Version of a table.
    #[derive(Copy, Eq, Hash)]
    pub struct DataVersion: Fastjson {
        /// Changes since the table was made.
        counter: i64 = "counter";
        /// Time of the last change, ms since 1970. Brokers before 4.0 misspell the JSON name.
        timestamp: i64 = "timestamp" | "timestatmp";
    }
}

impl DataVersion {
    /// The version after a change at `now_ms`.
    pub fn next(self, now_ms: i64) -> Self {
        DataVersion {
            counter: self.counter.wrapping_add(1),
            timestamp: now_ms,
        }
    }
}

wire_enum! {
    /// How many tags a message of the topic may have. Kept for compatibility; the setting has no effect.
    #[derive(Default)]
    pub enum TopicFilterType {
        /// One tag.
        #[default]
        SingleTag = "SINGLE_TAG",
        /// Several tags.
        MultiTag = "MULTI_TAG",
    }
}

body! {
    /// One topic at one broker. It may gain fields, so end a literal with `..TopicConfig::new(name)`.
    #[derive(Eq)]
    pub struct TopicConfig: Fastjson {
        /// Whether this is an ordered topic, whose producers keep each key in a fixed queue.
        order: bool = "order";
        /// Permission bits: 4 read, 2 write, 1 template for new topics.
        perm: i32 = "perm", default 6;
        /// The number of readable queues.
        read_queue_nums: i32 = "readQueueNums", default 16;
        /// One tag or several.
        topic_filter_type: TopicFilterType = "topicFilterType";
        /// The topic's name. The name server uses this field, not the topic's key in `topic_config_table`.
        topic_name: String = "topicName";
        /// Flag bits of unit mode: 1 for a unit topic, 2 for a topic with a unit subscription.
        topic_sys_flag: i32 = "topicSysFlag";
        /// The number of writable queues.
        write_queue_nums: i32 = "writeQueueNums", default 16;
    } then {
        /// Settings such as `message.type` and `reserve.time`. Brokers before RocketMQ 5 have none.
        attributes: Option<Attributes> = "attributes";
    }
}

impl TopicConfig {
    /// A topic with the defaults: 16 queues, read and write.
    pub fn new(topic_name: impl Into<String>) -> Self {
        TopicConfig {
            topic_name: topic_name.into(),
            ..TopicConfig::default()
        }
    }

    /// The attribute `message.type`, if it is set.
    pub fn message_type(&self) -> Option<&str> {
        self.attributes
            .as_ref()?
            .get("message.type")
            .map(String::as_str)
    }

    /// Whether the topic's message type is `FIFO`, so that it is consumed in order.
    pub fn is_fifo(&self) -> bool {
        self.message_type() == Some("FIFO")
    }
}

body! {
    /// All topics of a broker (Java's `TopicConfigSerializeWrapper`): the answer to `GET_ALL_TOPIC_CONFIG` (21), and
    /// the file `topics.json`. It is also part of a registration's body. Before RocketMQ 3.0.11 it was the whole body.
    #[derive(Eq)]
    pub struct TopicConfigWrapper: Fastjson, large {
        /// Version of the table.
        data_version: DataVersion = "dataVersion";
        /// Topic → configuration.
        topic_config_table: BTreeMap<String, TopicConfig> = "topicConfigTable";
    }
}

body! {
    /// Request `UPDATE_AND_CREATE_TOPIC_LIST` (18).
    pub struct TopicsToSet: Fastjson, large {
        /// The topics, with changes of their attributes.
        topics: Vec<TopicConfig> = "topicConfigList";
    }
}
