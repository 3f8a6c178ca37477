//! The settings of consumer groups (RocketMQ's `SubscriptionGroupConfig`), as JSON bodies.

use super::{Attributes, DataVersion, body};
use std::collections::BTreeMap;

body! {
    /// The settings of one consumer group at a broker. The body of `UPDATE_AND_CREATE_SUBSCRIPTIONGROUP`.
    ///
    /// It may gain fields, so end a literal with `..SubscriptionGroupConfig::new(name)`. Brokers before RocketMQ 5 lack
    /// the optional ones.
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
        /// Retries before a message goes to the dead-letter topic. Left at its default, it does not limit a message
        /// that is received in order.
        retry_max_times: i32 = "retryMaxTimes", default SubscriptionGroupConfig::DEFAULT_RETRIES;
        /// The number of queues in the group's retry topic.
        retry_queue_nums: i32 = "retryQueueNums", default 1;
        /// Broker id suggested to a consumer that lags far behind.
        which_broker_when_consume_slowly: i64 = "whichBrokerWhenConsumeSlowly", default 1;
    } then {
        /// The group's attributes.
        attributes: Option<Attributes> = "attributes";
        /// Whether messages with the same ordering key ("message group") are delivered in order. Default: false.
        consume_message_orderly: Option<bool> = "consumeMessageOrderly";
        /// Time limit for consuming a message, in minutes. Default: 15.
        consume_timeout_minute: Option<i32> = "consumeTimeoutMinute";
        /// The backoff between delivery attempts.
        group_retry_policy: Option<RetryPolicy> = "groupRetryPolicy";
        /// RocketMQ's system flags of the group. Default: 0.
        group_sys_flag: Option<i32> = "groupSysFlag";
        /// The subscriptions that an operator has declared.
        subscription_data_set: Option<Vec<DeclaredSubscription>> = "subscriptionDataSet";
    }
}

impl SubscriptionGroupConfig {
    /// The `retry_max_times` of a new group.
    pub const DEFAULT_RETRIES: i32 = 16;
    /// The `retry_max_times` that no message reaches, as in RocketMQ's ordered consumers.
    pub const UNLIMITED_RETRIES: i32 = i32::MAX;

    /// A group with the defaults.
    pub fn new(group_name: impl Into<String>) -> Self {
        SubscriptionGroupConfig {
            group_name: group_name.into(),
            ..SubscriptionGroupConfig::default()
        }
    }

    /// The retries of a received message whose consumer sets no limit of its own.
    ///
    /// Giving up on a message that is received in order lets later ones overtake it, so that takes a limit which
    /// someone has chosen. RocketMQ's tools and files always spell out the default, so only another number is a choice.
    pub fn retry_limit(&self, is_in_order: bool) -> i32 {
        match self.retry_max_times {
            Self::DEFAULT_RETRIES if is_in_order => Self::UNLIMITED_RETRIES,
            limit => limit,
        }
    }
}

body! {
    /// The backoff between attempts to consume a message.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct RetryPolicy: Fastjson {
        /// For the kind `CUSTOMIZED`.
        customized: Option<ListedPauses> = "customizedRetryPolicy";
        /// For the kind `EXPONENTIAL`.
        exponential: Option<GrowingPauses> = "exponentialRetryPolicy";
        /// `CUSTOMIZED` (the default) or `EXPONENTIAL`.
        kind: Option<String> = "type";
    }
}

body! {
    /// A retry backoff with an explicit delay for each attempt.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct ListedPauses: Fastjson {
        /// The delays in ms. Default: RocketMQ's 18 delay levels.
        next: Option<Vec<i64>> = "next";
    }
}

body! {
    /// An exponential retry backoff.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct GrowingPauses: Fastjson {
        /// The first delay, ms. Default: 5 s.
        initial: Option<i64> = "initial";
        /// The maximum delay, ms. Default: 2 h.
        max: Option<i64> = "max";
        /// The factor by which the delay grows with each attempt. Default: 2.
        multiplier: Option<i64> = "multiplier";
    }
}

body! {
    /// A subscription in the settings of a group.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct DeclaredSubscription: Fastjson {
        /// Tags or SQL.
        expression: Option<String> = "expression";
        /// `TAG` or `SQL92`.
        expression_type: Option<String> = "expressionType";
        /// The topic.
        topic: Option<String> = "topic";
        /// The subscription's version.
        version: Option<i64> = "version";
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

body! {
    /// Request `UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST` (225).
    pub struct GroupsToSet: Fastjson, large {
        /// The groups.
        groups: Vec<SubscriptionGroupConfig> = "groupConfigList";
    }
}
