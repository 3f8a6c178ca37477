//! Distinguishes the topics that brokers create for themselves from those of users, and reads a topic's retention and
//! type.

use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::body::TopicConfig;
use minimq_protocol::name;

use crate::connection::context::BrokerAddress;

/// The broker configuration keys that set how long messages are kept.
pub const RETENTION_KEYS: [&str; 2] = ["fileReservedTime", "deadLetterReserveTime"];

/// Whether brokers create this topic for themselves: a system topic, a topic named after a broker or cluster, or a
/// cluster's reply topic (such as `DefaultCluster_REPLY_TOPIC`).
pub fn is_broker_topic(topic: &str, brokers: &[BrokerAddress]) -> bool {
    let is_named_after = |broker: &BrokerAddress| {
        let without_postfix = topic.strip_suffix(name::REPLY_TOPIC_POSTFIX);
        let reply_cluster = without_postfix.and_then(|prefix| prefix.strip_suffix('_'));
        topic == broker.broker_name
            || topic == broker.cluster
            || reply_cluster == Some(&broker.cluster)
    };
    name::is_system_topic(topic) || brokers.iter().any(is_named_after)
}

pub fn is_user_topic(topic: &str, brokers: &[BrokerAddress]) -> bool {
    !is_broker_topic(topic, brokers) && !is_retry_or_dlq_topic(topic)
}

/// The topic's retention in hours (`reserve.time`), if it is set. Zero and -1 mean the broker's default.
pub fn reserve_hours(topic: &TopicConfig) -> Option<i64> {
    topic.attributes.as_ref()?.get("reserve.time")?.parse().ok()
}

/// A priority topic has one queue per priority, so it must have the same number of queues at all brokers.
pub fn has_priorities(topic: &TopicConfig) -> bool {
    topic.message_type() == Some("PRIORITY")
}
