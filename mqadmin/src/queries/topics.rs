//! Distinguishes the topics that brokers create for themselves from those of users, and reads a topic's retention and
//! type.

use minimq_common::acl::internal::is_retry_or_dlq_topic;
use minimq_protocol::body::FullTopic;
use minimq_protocol::name;

use crate::connection::context::BrokerAddress;

/// The broker configuration keys that set how long messages are kept.
pub(crate) const RETENTION_KEYS: [&str; 2] = ["fileReservedTime", "deadLetterReserveTime"];

/// Whether brokers create this topic for themselves: a reserved one, or one with the name of a broker or cluster.
pub(crate) fn is_broker_topic(topic: &str, brokers: &[BrokerAddress]) -> bool {
    let is_named_after = |broker: &BrokerAddress| {
        let reply = topic.strip_suffix(name::REPLY_TOPIC_POSTFIX);
        let reply = reply.and_then(|start| start.strip_suffix('_'));
        topic == broker.broker_name || topic == broker.cluster || reply == Some(&broker.cluster)
    };
    name::is_system_topic(topic) || brokers.iter().any(is_named_after)
}

/// Whether users have created this topic, and not the brokers.
pub(crate) fn is_user_topic(topic: &str, brokers: &[BrokerAddress]) -> bool {
    !is_broker_topic(topic, brokers) && !is_retry_or_dlq_topic(topic)
}

/// The topic's retention in hours (`reserve.time`), if it is set. Zero and -1 mean the broker's default.
pub(crate) fn reserve_hours(topic: &FullTopic) -> Option<i64> {
    topic
        .extras
        .attributes
        .as_ref()?
        .get("reserve.time")?
        .parse()
        .ok()
}

/// Whether each queue of the topic stands for a priority, so that all brokers need the same number of queues.
pub(crate) fn has_priorities(topic: &FullTopic) -> bool {
    topic.extras.message_type() == Some("PRIORITY")
}
