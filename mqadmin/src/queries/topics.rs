//! Tells the topics of brokers from those of users.

use minimq_protocol::name;

use crate::context::Place;

/// Whether brokers create this topic for themselves: a reserved one, or one with the name of a broker or cluster.
pub(crate) fn is_of_brokers(topic: &str, places: &[Place]) -> bool {
    let named = |place: &Place| {
        let reply = topic.strip_suffix(name::REPLY_TOPIC_POSTFIX);
        let reply = reply.and_then(|start| start.strip_suffix('_'));
        topic == place.broker || topic == place.cluster || reply == Some(&place.cluster)
    };
    name::is_system_topic(topic) || places.iter().any(named)
}
