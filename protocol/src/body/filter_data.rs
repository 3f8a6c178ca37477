//! The JSON format of the broker's file `consumerFilter.json`, which holds the message filters that consumer groups
//! register through their heartbeats (`ConsumerFilterManager` of RocketMQ 4.9.8).

use super::body;
use std::collections::BTreeMap;

body! {
    /// The bits that represent one consumer filter in a Bloom filter.
    #[derive(Eq)]
    pub struct BloomFilterData: Fastjson {
        /// The size of the Bloom filter, in bits.
        bit_num: i32 = "bitNum";
        /// The positions of the bits that are set.
        bit_pos: Vec<i32> = "bitPos";
    }
}

body! {
    /// The filter of one group on one topic.
    #[derive(Eq)]
    pub struct ConsumerFilterData: Fastjson {
        /// The bits that represent this filter in a Bloom filter.
        bloom_filter_data: Option<BloomFilterData> = "bloomFilterData";
        /// When the filter was registered, in ms since 1970.
        born_time: i64 = "bornTime";
        /// The version that the client gave the filter.
        client_version: i64 = "clientVersion";
        /// The group.
        consumer_group: String = "consumerGroup";
        /// Whether the filter has no consumers left. Written only for people who read the file: our code uses
        /// [`ConsumerFilterData::is_dead`], and Java ignores this field too.
        dead: bool = "dead";
        /// When the last consumer left, in ms since 1970; 0 if there are consumers.
        dead_time: i64 = "deadTime";
        /// The expression.
        expression: Option<String> = "expression";
        /// The language of the expression, such as `SQL92`.
        expression_type: Option<String> = "expressionType";
        /// The topic.
        topic: String = "topic";
    }
}

impl ConsumerFilterData {
    /// Whether the last consumer left after the filter was registered.
    pub fn is_dead(&self) -> bool {
        self.dead_time >= self.born_time
    }
}

body! {
    /// The filters on one topic.
    #[derive(Eq)]
    pub struct FilterDataByGroup: Fastjson {
        /// Group → filter.
        group_filter_data: BTreeMap<String, ConsumerFilterData> = "groupFilterData";
        /// The topic.
        topic: String = "topic";
    }
}

body! {
    /// All filters.
    #[derive(Eq)]
    pub struct ConsumerFilterTable: Fastjson, large {
        /// Topic → filters.
        filter_data_by_topic: BTreeMap<String, FilterDataByGroup> = "filterDataByTopic";
    }
}
