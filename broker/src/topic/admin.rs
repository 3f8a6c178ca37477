//! Requests to create, change, delete and show topics: codes 17 and 215 (`AdminBrokerProcessor` of RocketMQ 4.9.8), and
//! 18 and 351 of 5.x.

use std::collections::HashSet;
use std::sync::Arc;

use minimq_protocol::body::{
    FullTopic, TopicConfig, TopicFilterType, TopicsToSet, attribute_changes,
};
use minimq_protocol::code::response;
use minimq_protocol::header::{CreateTopicRequest, DeleteTopicRequest, GetTopicConfigRequest};
use minimq_protocol::{Command, name};

use crate::broker::Broker;
use crate::journal::Change;
use crate::request::{Done, Handled, Refusal, success, success_default_remark};

use super::{MAX_QUEUES, attributes};

/// Refuses names that are no topics' or are the system's own.
fn check_name(broker: &Broker, topic: &str) -> Result<(), Refusal> {
    name::validate_topic(topic).map_err(|error| Refusal::error(error.to_string()))?;
    let config = broker.config.get();
    let keys = &config.broker;
    let own = [&keys.broker_cluster_name, &keys.broker_name]
        .into_iter()
        .any(|own| own == topic)
        || topic == name::reply_topic(&keys.broker_cluster_name)
        || (keys.trace_topic_enable && topic == keys.msg_trace_topic_name);
    if own || name::is_system_topic(topic) {
        return Err(Refusal::error(name::system_topic_remark(topic)));
    }
    Ok(())
}

/// Code 17.
pub fn update_and_create(broker: &Arc<Broker>, request: &Command) -> Result<Done, Refusal> {
    broker.refuse_on_slave()?;
    let header: CreateTopicRequest<'_> = request.header()?;
    let filter_type = TopicFilterType::from_name(header.topic_filter_type).ok_or_else(|| {
        Refusal::error(format!(
            "topicFilterType = [{}] value invalid: SINGLE_TAG or MULTI_TAG",
            header.topic_filter_type
        ))
    })?;
    let mut topic = FullTopic::from(TopicConfig {
        read_queue_nums: header.read_queue_nums,
        write_queue_nums: header.write_queue_nums,
        perm: header.perm,
        topic_filter_type: filter_type,
        topic_sys_flag: header.topic_sys_flag.unwrap_or(0),
        ..TopicConfig::new(header.topic)
    });
    let changes = header.attributes.map(attribute_changes).transpose();
    topic.extras.attributes = changes.map_err(Refusal::error)?;
    set_all(broker, vec![topic], success_default_remark(request))
}

/// Code 18.
pub fn update_and_create_list(broker: &Arc<Broker>, request: &Command) -> Result<Done, Refusal> {
    broker.refuse_on_slave()?;
    let list = TopicsToSet::from_json(&request.body)
        .map_err(|error| Refusal::error(format!("the body is not a list of topics: {error}")))?;
    set_all(broker, list.topics, success(request))
}

/// Checks all topics before it sets the first. Their attributes are changes.
fn set_all(
    broker: &Arc<Broker>,
    mut topics: Vec<FullTopic>,
    answer: Command,
) -> Result<Done, Refusal> {
    let durability = broker.begin_change().synced();
    let mut names = HashSet::new();
    for topic in &topics {
        check_name(broker, &topic.topic_name)?;
        if !names.insert(&topic.topic_name) {
            return Err(Refusal::error(format!(
                "topic {} is named twice",
                topic.topic_name
            )));
        }
        for (field, queues) in [
            ("readQueueNums", topic.read_queue_nums),
            ("writeQueueNums", topic.write_queue_nums),
        ] {
            if !(0..=MAX_QUEUES).contains(&queues) {
                return Err(Refusal::error(format!(
                    "{field} is {queues}, a topic has 0 to {MAX_QUEUES} queues"
                )));
            }
        }
        broker.keep_unread_retries(&topic.topic_name, topic.read_queue_nums)?;
    }
    // With the writer, no other request changes the attributes between reading and writing them.
    let mut writer = broker.journal_writer()?;
    for topic in &mut topics {
        let known = broker
            .topics
            .entry(&topic.topic_name)
            .map(|known| known.extras);
        let changes = topic.extras.attributes.take().unwrap_or_default();
        topic.extras = attributes::changed(known.unwrap_or_default(), &changes)
            .map_err(|why| Refusal::error(format!("topic {}: {why}", topic.topic_name)))?;
        // The name servers say which topics are ordered.
        Arc::make_mut(&mut topic.base).order = false;
    }
    let is_new: Vec<bool> = topics
        .iter()
        .map(|topic| !broker.topics.contains(&topic.topic_name))
        .collect();
    let added = is_new.iter().filter(|is_new| **is_new).count();
    let (count, limit) = (broker.topics.len(), broker.config.get().max_topics);
    if added > 0 && count + added > limit {
        return Err(Refusal::error(if count >= limit {
            format!("the broker has {limit} topics, no more are allowed (maxTopics)")
        } else {
            format!(
                "the broker has {count} topics, and {added} more would be over {limit} (maxTopics)"
            )
        }));
    }
    let (mut version, now_ms) = (broker.topics.version(), broker.clock.now_ms());
    let changes = topics.iter().map(|topic| {
        version = version.next(now_ms);
        Change::Topic(version, topic.clone())
    });
    // A long list takes several records, and the first ones may be written.
    writer
        .write(changes)
        .inspect_err(|_| broker.registration.changed())?;
    match &*topics {
        [] => {}
        [topic] => broker.registration.topic_changed(&topic.base),
        _ => broker.registration.changed(),
    }
    for (topic, new) in topics.iter().zip(is_new) {
        tracing::info!(
            topic = topic.topic_name.as_str(),
            read = topic.read_queue_nums,
            write = topic.write_queue_nums,
            perm = topic.perm,
            message_type = topic.extras.message_type(),
            "topic {}",
            if new { "created" } else { "changed" }
        );
    }
    Ok(Done::when(durability, writer.end(), answer).and_registered(true))
}

/// Code 215.
pub fn delete(broker: &Arc<Broker>, request: &Command) -> Result<Done, Refusal> {
    let durability = broker.begin_change().synced();
    broker.refuse_on_slave()?;
    let header: DeleteTopicRequest<'_> = request.header()?;
    check_name(broker, header.topic)?;
    let mut writer = broker.journal_writer()?;
    // A topic that is not in the table may still have queues and offsets.
    let (was_there, before) = (
        broker.topics.contains(header.topic),
        broker.topics.version(),
    );
    let version = if was_there {
        before.next(broker.clock.now_ms())
    } else {
        before
    };
    let written = writer.write([Change::TopicDeleted(version, header.topic.to_owned())]);
    if was_there && !broker.topics.contains(header.topic) {
        tracing::info!(topic = header.topic, "topic deleted");
        broker.outdate_offsets(header.topic);
        broker.registration.changed();
    }
    written?;
    if broker.config.get().broker.auto_delete_unused_stats {
        broker.stats.topic_deleted(header.topic);
    }
    Ok(Done::when(durability, writer.end(), success(request)))
}

/// Code 351.
pub fn get(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetTopicConfigRequest<'_> = request.header()?;
    let Some(topic) = broker.topics.entry(header.topic) else {
        let remark = format!("No topic in this broker. topic: {}", header.topic);
        return Err(Refusal::new(response::TOPIC_NOT_EXIST, remark));
    };
    Ok(success(request).with_body(topic.to_wire()))
}
