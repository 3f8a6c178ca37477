//! Handles client heartbeats (`ClientManageProcessor` of RocketMQ 4.9.8). A heartbeat registers the client in its
//! groups, creates missing groups and retry topics, and persists new SQL filters in the journal.

use std::sync::Arc;

use minimq_protocol::body::{ClientVersions, ConsumerData, HeartbeatData, SubscriptionData};
use minimq_protocol::header::{EXISTING_GROUP, SDK_WITHOUT_STREAM, sdk_peer};
use minimq_protocol::{Command, name, perm};
use minimq_remoting::Connection;

use super::context::{PendingResponse, RequestContext, success};
use super::sdk_client::record_client_activity;
use crate::base::{Refusal, check_length};
use crate::clients::Member;
use crate::metadata::retry_topic_flag;
use crate::services::Broker;
use crate::state::Change;

/// The client library's version from the request. Tools print it, so text that does not look like a version is ignored.
fn library_version(request: &Command) -> Option<&str> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || ".+-".contains(c);
    let version = request.ext.get(ClientVersions::FIELD)?;
    ((1..=32).contains(&version.len()) && version.chars().all(is_allowed)).then_some(version)
}

fn check_limits(
    broker: &Broker,
    data: &HeartbeatData,
    connection: &Connection,
) -> Result<(), Refusal> {
    check_length("a client id", &data.client_id)?;
    for producer in &data.producer_data_set {
        check_length("the name of a producer group", &producer.group_name)?;
    }
    for consumer in &data.consumer_data_set {
        broker.metadata.check_group_length(&consumer.group_name)?;
        for subscription in &consumer.subscription_data_set {
            broker.metadata.check_topic_length(&subscription.topic)?;
            check_length("the type of an expression", &subscription.expression_type)?;
        }
    }
    let limit = broker.config.get().max_subscription_bytes.0;
    broker
        .clients
        .check_memory_limit(data, connection.id(), limit)
}

/// Reduces an SQL subscription to the fields that the journal has to store.
fn journal_form(subscription: &SubscriptionData) -> SubscriptionData {
    let mut form = SubscriptionData {
        tags_set: Vec::new(),
        code_set: Vec::new(),
        ..subscription.clone()
    };
    // An oversized expression does not compile, so its only effect is to remove the group's filter. Store an empty
    // expression instead, which has the same effect and takes no space.
    if form.sub_string.len() > minimq_sql::MAX_LENGTH {
        form.sub_string = String::new();
    }
    form
}

pub(crate) fn heartbeat(
    cx: &RequestContext<'_, '_>,
    request: &Command,
) -> Result<PendingResponse, Refusal> {
    let (broker, connection) = (cx.broker, cx.connection());
    record_client_activity(broker, request);
    // If the heartbeat changes metadata, its answer waits for an fsync, but does not fail for lack of a slave.
    let durability = broker
        .log
        .capture_durability()
        .with_forced_fsync()
        .allow_without_slave();
    let table_versions = || (broker.topics.version(), broker.groups.version());
    let (old_topics_version, old_groups_version) = table_versions();
    let mut filter_changes = Vec::new();
    if request.body.is_empty() {
        return Err(Refusal::error("the heartbeat has no body"));
    }
    let data = HeartbeatData::from_json(&request.body)
        .map_err(|error| Refusal::error(format!("the heartbeat is not readable: {error}")))?;
    // Log the refusal here, because RocketMQ's clients do not show the answer to a heartbeat.
    check_limits(broker, &data, connection).inspect_err(|refusal| {
        tracing::warn!(peer = %connection.peer(), "a heartbeat is refused: {}", refusal.remark);
    })?;
    let member = Member {
        connection: connection.clone(),
        address: sdk_peer(request).unwrap_or(connection.peer()),
        client_id: data.client_id.as_str().into(),
        language: request.language,
        version: request.version,
        library_version: library_version(request).map(Arc::from),
        seen_ms: broker.clock.now_ms(),
        rights: cx.rights.clone(),
        accepts_requests: !request.ext.contains(SDK_WITHOUT_STREAM),
        topics: Arc::default(),
        pulls: false,
    };
    let mut consumers = Vec::from_iter(&data.consumer_data_set);
    consumers.retain(|consumer| !consumer.group_name.is_empty());
    // All groups are checked first, so that a refused heartbeat changes nothing.
    if request.ext.contains(EXISTING_GROUP) {
        for consumer in &consumers {
            broker.metadata.check_group_exists(&consumer.group_name)?;
        }
    }
    let is_slave = broker.config.get().is_slave();
    for consumer in consumers {
        filter_changes.extend(register_consumer(broker, consumer, &member, is_slave));
    }
    for producer in &data.producer_data_set {
        if !producer.group_name.is_empty() {
            broker
                .clients
                .register_producer(&producer.group_name, member.clone());
        }
    }
    if is_slave
        || data.consumer_data_set.is_empty()
        || filter_changes.is_empty() && table_versions() == (old_topics_version, old_groups_version)
    {
        return Ok(success(request).into());
    }
    let written = broker.log.journal.writer().and_then(|mut writer| {
        writer.write(filter_changes)?;
        Ok(writer.end())
    });
    let end = match written {
        Ok(end) => end,
        // Succeed anyway: the member is registered and can consume. After a failover, the new master learns the filters
        // from the member's next heartbeat.
        Err(refusal) => {
            tracing::warn!(client = %member.client_id, "a heartbeat is not in the journal: {}", refusal.remark);
            return Ok(success(request).into());
        }
    };
    // Wait until the name servers have a new retry topic, because tools may look it up as soon as the consumer has
    // started.
    let has_new_retry_topic = broker.topics.version() != old_topics_version;
    Ok(
        PendingResponse::after(durability.for_change_ending_at(end), success(request))
            .and_registered(has_new_retry_topic),
    )
}

/// Creates the group and its retry topic if necessary, and adds the member. Returns the changes of the group's filters.
fn register_consumer(
    broker: &Broker,
    consumer: &ConsumerData,
    member: &Member,
    is_slave: bool,
) -> Vec<Change> {
    let group = consumer.group_name.as_str();
    let settings = broker.metadata.group_or_create(group);
    // A slave gets the retry topic from its master.
    if let Some(settings) = settings.as_ref().filter(|_| !is_slave) {
        create_retry_topic(broker, consumer, settings.retry_queue_nums);
    }
    let subscriber = member.as_consumer(consumer);
    let changed = broker.clients.register_consumer(consumer, subscriber);
    let subscriptions = consumer.subscription_data_set.iter();
    let registered = broker
        .registered_filters
        .heartbeat(group, subscriptions, member.seen_ms);
    let filter_changes =
        Vec::from_iter(registered.into_iter().map(|subscription| Change::Filter {
            group: group.to_owned(),
            subscription: journal_form(subscription).into(),
        }));
    if changed.membership {
        broker.positions.record_dropped_topics(group);
        broker.positions.remember_filters(group);
    }
    if changed.duplicate_id {
        tracing::warn!(
            group, client = %member.client_id, peer = %member.connection.peer(),
            "the same client id is alive on another address: both will take the same queues"
        );
    }
    if changed.mixed {
        tracing::warn!(
            group, client = %member.client_id,
            "members of one group subscribe differently: messages may wait until they agree"
        );
    }
    if changed.membership && settings.is_none_or(|s| s.notify_consumer_ids_changed_enable) {
        // Tell the group's members to rebalance.
        broker.notices.add(group);
    }
    filter_changes
}

fn create_retry_topic(broker: &Broker, consumer: &ConsumerData, queues: i32) {
    let group = consumer.group_name.as_str();
    let flag = retry_topic_flag(consumer.unit_mode);
    let retry = name::retry_topic(group);
    let created = broker
        .metadata
        .topic_or_create(&retry, queues, perm::READ | perm::WRITE, flag);
    if let Err(refusal) = created {
        // The group can still consume. A member learns the reason when it sends a message back for a retry.
        tracing::warn!(group, topic = retry, "not created: {}", refusal.remark);
    }
}
