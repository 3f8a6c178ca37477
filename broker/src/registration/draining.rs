//! Adjusts the topics that a broker registers at the name servers while its set is being taken out of service. A
//! draining set is read-only in the routes, except for its groups' retry and dead-letter topics. A retired set
//! registers only its system topics, as neither readable nor writable.

use std::collections::BTreeMap;

use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_protocol::body::TopicConfig;
use minimq_protocol::catalog::entries::SetState;
use minimq_protocol::{name, perm};

/// `topics` is the table to be registered. The broker's stored topics are not changed.
pub(super) fn restrict_topics(topics: &mut BTreeMap<String, TopicConfig>, state: SetState) {
    if state == SetState::Active {
        return;
    }
    let is_retired = state == SetState::Retired;
    // A registration of exactly one topic is an incremental update, and must keep its topic. Name servers would take an
    // empty registration to mean that the broker has no topics at all.
    if topics.len() > 1 {
        // Hide the template topic for auto-creation, because proxies create new topics at every set that has it.
        topics.remove(name::AUTO_CREATE_TOPIC);
        topics.retain(|topic, _| !is_retired || name::is_system_topic(topic));
    }
    for (_, topic) in topics
        .iter_mut()
        .filter(|(topic, _)| is_retired || !is_retry_or_dlq_topic(topic))
    {
        topic.perm &= if is_retired { 0 } else { !perm::WRITE };
        // Clearing the write permission is not enough: strictly ordered producers ignore it, and the admin command
        // `addWritePerm` sets it again.
        topic.write_queue_nums = 0;
    }
}
