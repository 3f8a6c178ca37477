//! The settings of consumer groups (`SubscriptionGroupConfig` of RocketMQ 4.9.8), as JSON bodies.

use super::{DataVersion, body};
use std::collections::BTreeMap;

body! {
    /// The settings of one consumer group at a broker. The body of `UPDATE_AND_CREATE_SUBSCRIPTIONGROUP`.
    #[derive(Eq)]
    pub struct SubscriptionGroupConfig: Fastjson {
        /// The id of the replica that the group reads from. 0 is the master.
        broker_id: i64 = "brokerId";
        /// Whether the group may consume in broadcast mode.
        consume_broadcast_enable: bool = "consumeBroadcastEnable", default true;
        /// Whether the group may consume at all.
        consume_enable: bool = "consumeEnable", default true;
        /// Whether the group may begin at the minimum offset.
        consume_from_min_enable: bool = "consumeFromMinEnable", default true;
        /// The group's name.
        group_name: String = "groupName";
        /// Whether the broker notifies the group's members when one joins or leaves.
        notify_consumer_ids_changed_enable: bool = "notifyConsumerIdsChangedEnable", default true;
        /// Retries before a message goes to the dead-letter topic.
        retry_max_times: i32 = "retryMaxTimes", default 16;
        /// The number of queues in the group's retry topic.
        retry_queue_nums: i32 = "retryQueueNums", default 1;
        /// Broker id suggested to a consumer that lags far behind.
        which_broker_when_consume_slowly: i64 = "whichBrokerWhenConsumeSlowly", default 1;
    }
}

impl SubscriptionGroupConfig {
    /// A group with the defaults.
    pub fn new(group_name: impl Into<String>) -> Self {
        SubscriptionGroupConfig {
            group_name: group_name.into(),
            ..SubscriptionGroupConfig::default()
        }
    }
}

body! {
    /// All consumer groups of a broker: the answer to `GET_ALL_SUBSCRIPTIONGROUP_CONFIG`, and the content of the file
    /// `subscriptionGroup.json`.
    #[derive(Eq)]
    pub struct SubscriptionGroupWrapper: Fastjson, large {
        /// Version of the table.
        data_version: DataVersion = "dataVersion";
        /// Group → configuration.
        subscription_group_table: BTreeMap<String, SubscriptionGroupConfig> = "subscriptionGroupTable";
    }
}
