//! What routes show of a set that is draining or retired.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_common::acl::internal::is_retry_or_dlq_topic;
use minimq_protocol::body::FullTopic;
use minimq_protocol::internal::catalog::entries::SetState;
use minimq_protocol::{name, perm};

/// Changes the topics of a registration, and leaves the stored ones as they are.
pub(super) fn mask(topics: &mut BTreeMap<String, FullTopic>, state: SetState) {
    if state == SetState::Active {
        return;
    }
    let is_retired = state == SetState::Retired;
    // A registration of one topic must not become an empty one, which would count as the whole table.
    if topics.len() > 1 {
        // Proxies create topics at all sets that have the template.
        topics.remove(name::AUTO_CREATE_TOPIC);
        topics.retain(|topic, _| !is_retired || name::is_system_topic(topic));
    }
    for (_, topic) in topics
        .iter_mut()
        .filter(|(topic, _)| is_retired || !is_retry_or_dlq_topic(topic))
    {
        let topic = Arc::make_mut(&mut topic.base);
        topic.perm &= if is_retired { 0 } else { !perm::WRITE };
        // Producers with strict order go by the count alone, and `addWritePerm` restores the permission.
        topic.write_queue_nums = 0;
    }
}
