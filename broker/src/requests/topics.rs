//! Admin requests that create, change, delete, purge and show topics (`AdminBrokerProcessor` of RocketMQ).

use std::sync::Arc;
use std::time::Duration;

use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::body::{TopicConfig, TopicFilterType, TopicsToSet, attribute_changes};
use minimq_protocol::catalog::sets::{SETS_FIELD, TOMBSTONE_FIELD};
use minimq_protocol::catalog::setting::Kind;
use minimq_protocol::code::response;
use minimq_protocol::header::{
    CreateTopicRequest, DeleteTopicRequest, GetTopicConfigRequest, PurgeTopicRequest,
    PurgeTopicResponse,
};

use super::context::{Handled, PendingResponse, Removal, may_leave_to_master, success};
use super::settings::SettingChange;
use crate::base::Refusal;
use crate::services::Broker;

/// A purge by time searches the consume queues, so it first waits up to this long for all messages to be dispatched.
const DISPATCH_WAIT: Duration = Duration::from_secs(5);

pub(super) fn parse_upsert(broker: &Broker, request: &Command) -> Result<SettingChange, Refusal> {
    broker.log.refuse_on_slave()?;
    let header: CreateTopicRequest<'_> = request.header()?;
    let filter_type = TopicFilterType::from_name(header.topic_filter_type).ok_or_else(|| {
        Refusal::error(format!(
            "topicFilterType = [{}] value invalid: SINGLE_TAG or MULTI_TAG",
            header.topic_filter_type
        ))
    })?;
    let changes = header.attributes.map(attribute_changes).transpose();
    let topic = TopicConfig {
        read_queue_nums: header.read_queue_nums,
        write_queue_nums: header.write_queue_nums,
        perm: header.perm,
        topic_filter_type: filter_type,
        topic_sys_flag: header.topic_sys_flag.unwrap_or(0),
        attributes: changes.map_err(Refusal::error)?,
        ..TopicConfig::new(header.topic)
    };
    Ok(upsert_change(vec![topic], request))
}

pub(super) fn parse_upsert_list(
    broker: &Broker,
    request: &Command,
) -> Result<SettingChange, Refusal> {
    broker.log.refuse_on_slave()?;
    let list = TopicsToSet::from_json(&request.body)
        .map_err(|error| Refusal::error(format!("the body is not a list of topics: {error}")))?;
    Ok(upsert_change(list.topics, request))
}

pub(crate) fn delete(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Result<PendingResponse, Refusal> {
    let DeleteTopicRequest { topic, .. } = request.header()?;
    let at_all_sets = request.ext.contains(TOMBSTONE_FIELD);
    if let Err(not_master) = broker.log.refuse_on_slave() {
        broker.metadata.check_name(topic)?;
        // The tools of RocketMQ 5.x send this request to the master and every slave, in any order, and stop at the
        // first error. So a slave reports success if it can assume that the master gets the request too. The answer
        // keeps the refusal's remark, for a client that has mistaken this slave for the master.
        let mut answer = not_master.to_answer(request.id());
        if !at_all_sets && may_leave_to_master(broker) {
            answer.code = response::SUCCESS;
        }
        return Ok(answer.into());
    }
    let topic = topic.to_owned();
    SettingChange::DeleteTopic { topic, at_all_sets }.write(broker, request, rights)
}

/// Removes a topic's messages: all, or those before a time.
pub(crate) fn purge(broker: &Arc<Broker>, request: &Command) -> Result<PendingResponse, Refusal> {
    broker.log.refuse_on_slave()?;
    let header: PurgeTopicRequest<'_> = request.header()?;
    let end = broker.store.log().max_offset();
    if header.before.is_some() && !broker.store.dispatcher().wait_for(end, DISPATCH_WAIT) {
        return Err(Refusal::error(
            "nothing is purged: the newest messages still wait for the slaves or the disk, so try again",
        ));
    }
    let (change, count) = broker.retention.purge(header.topic, header.before)?;
    let mut answer = PurgeTopicResponse::default();
    answer.count = count;
    let topic = header.topic.to_owned();
    Ok(
        PendingResponse::after(change, success(request).with_header(&answer))
            .and_recorded_in_archive(Removal::Purge { topic }),
    )
}

/// Returns a topic's settings. If the request has the field `SETS_FIELD`, returns the topic's catalog entry instead.
pub(crate) fn get(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetTopicConfigRequest<'_> = request.header()?;
    let body = if request.ext.contains(SETS_FIELD) {
        let entry = broker
            .log
            .tables()
            .catalog
            .entry(&Kind::Topic.key(header.topic));
        entry.map(|entry| entry.value.0.into_bytes())
    } else {
        let topic = broker.topics.get(header.topic);
        // Hide a topic that the catalog no longer assigns to this set. It stays in the table only for its stored
        // messages.
        topic
            .filter(|topic| !broker.log.catch_up.is_unassigned(topic))
            .map(|topic| topic.to_wire())
    };
    let Some(body) = body else {
        let remark = format!("No topic in this broker. topic: {}", header.topic);
        return Err(Refusal::new(response::TOPIC_NOT_EXIST, remark));
    };
    Ok(success(request).with_body(body))
}

fn upsert_change(topics: Vec<TopicConfig>, request: &Command) -> SettingChange {
    let sets = request
        .ext
        .get(SETS_FIELD)
        .map(|sets| sets.split_terminator(';').map(str::to_owned).collect());
    SettingChange::Topics { topics, sets }
}
