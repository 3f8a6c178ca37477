//! Requests that return a whole metadata table, for slaves, other brokers and admin tools.

use std::sync::Arc;

use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::body::TopicList;
use minimq_protocol::{Command, name};

use super::super::context::{Handled, success};
use super::super::outgoing::{FIRST_CONTACT_FIELD, FROM_SLAVE, HIDDEN_OFFSETS, TOPIC_LIST};
use crate::services::Broker;

pub(crate) fn all_topics(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let mut body = broker.topics.to_body();
    // Also hide the topics that the catalog no longer assigns to this set. They stay in the table only for their stored
    // messages.
    body.topic_config_table.retain(|name, topic| {
        rights.may_list([AccessLevel::List.on_topic(name)])
            && !broker.log.catch_up.is_unassigned(topic)
    });
    Ok(success(request).with_body(body.to_wire()))
}

/// Returns the consumer offsets that the caller may see.
///
/// Another master names topics in the field `TOPIC_LIST`, to learn which groups consume them. The answer is then
/// flagged if it may be incomplete: `FROM_SLAVE` if this broker is not the master, and `HIDDEN_OFFSETS` if access
/// control removed entries.
pub(crate) fn all_offsets(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    if request.ext.contains(FIRST_CONTACT_FIELD) {
        // The master that makes this first contact may be unknown here, so wake the task that discovers other masters.
        broker.positions.new_sets.has_news.notify_one();
    }
    let mut answer = success(request);
    if broker.config.get().is_slave() && request.ext.contains(TOPIC_LIST) {
        answer.ext.push(FROM_SLAVE, "true");
    }
    let mut body = match request.ext.get(TOPIC_LIST) {
        Some(topics) => broker.offsets.to_wrapper_of(&topics.split(';').collect()),
        None => broker.offsets.to_wrapper(),
    };
    let unfiltered_count = body.offset_table.len();
    body.offset_table.retain(|key, _| {
        key.split_once('@')
            .is_some_and(|(topic, group)| rights.sees_group_in_topic(group, topic))
    });
    if body.offset_table.len() < unfiltered_count && request.ext.contains(TOPIC_LIST) {
        answer.ext.push(HIDDEN_OFFSETS, "true");
    }
    Ok(answer.with_body(body.to_wire()))
}

pub(crate) fn all_delay_offsets(broker: &Arc<Broker>, request: &Command) -> Handled {
    Ok(success(request).with_body(broker.delay.to_wrapper().to_wire()))
}

pub(crate) fn system_topics(broker: &Arc<Broker>, request: &Command) -> Handled {
    let config = broker.config.get();
    let settings = &config.broker;
    let mut topics: Vec<String> = name::SYSTEM_TOPICS.map(str::to_owned).to_vec();
    topics.push(settings.broker_cluster_name.clone());
    topics.push(settings.broker_name.clone());
    topics.push(name::reply_topic(&settings.broker_cluster_name));
    if settings.trace_topic_enable {
        topics.push(settings.msg_trace_topic_name.clone());
    }
    topics.sort();
    topics.dedup();
    let body = TopicList {
        broker_addr: None,
        topic_list: topics,
    };
    Ok(success(request).with_body(body.to_wire()))
}
