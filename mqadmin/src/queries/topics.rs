//! Tells the topics of brokers from those of users.

use minimq_common::acl::internal::is_retry_or_dlq_topic;
use minimq_protocol::body::FullTopic;
use minimq_protocol::name;

use crate::connection::context::BrokerAddress;

/// The keys of a broker that say for how long messages are kept.
pub(crate) const TIME_KEYS: [&str; 2] = ["fileReservedTime", "deadLetterReserveTime"];

/// Whether brokers create this topic for themselves: a reserved one, or one with the name of a broker or cluster.
pub(crate) fn is_of_brokers(topic: &str, places: &[BrokerAddress]) -> bool {
    let named = |place: &BrokerAddress| {
        let reply = topic.strip_suffix(name::REPLY_TOPIC_POSTFIX);
        let reply = reply.and_then(|start| start.strip_suffix('_'));
        topic == place.broker_name || topic == place.cluster || reply == Some(&place.cluster)
    };
    name::is_system_topic(topic) || places.iter().any(named)
}

/// Whether users have created this topic, and not the brokers.
pub(crate) fn is_of_users(topic: &str, places: &[BrokerAddress]) -> bool {
    !is_of_brokers(topic, places) && !is_retry_or_dlq_topic(topic)
}

/// The attribute `reserve.time`, if it is set. Zero and -1 stand for the broker's own time.
pub(crate) fn reserve_hours(topic: &FullTopic) -> Option<i64> {
    topic
        .extras
        .attributes
        .as_ref()?
        .get("reserve.time")?
        .parse()
        .ok()
}

/// Whether each queue of a set stands for a priority, so that all sets need the same number.
pub(crate) fn has_priorities(topic: &FullTopic) -> bool {
    topic.extras.message_type() == Some("PRIORITY")
}
