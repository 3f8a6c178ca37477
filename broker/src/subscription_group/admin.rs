//! Requests to change, list, delete and show groups: codes 200, 201, 207, and 225 and 352 of RocketMQ 5.x.

use std::collections::HashSet;
use std::sync::Arc;

use minimq_protocol::body::{
    FullGroup, GroupsToSet, RetryPolicy, SubscriptionGroupConfig, TopicConfig,
};
use minimq_protocol::code::response;
use minimq_protocol::header::{DeleteSubscriptionGroupRequest, GetSubscriptionGroupConfigRequest};
use minimq_protocol::{Command, name};

use crate::broker::Broker;
use crate::journal::Change;
use crate::request::{Done, Handled, Refusal, success};
use crate::table::Item;
use crate::topic::MAX_QUEUES;

use super::auto_create::check_new_name;

/// Most bytes of the JSON of a group. A list may have larger ones than the journal reads back.
const MAX_GROUP_LEN: usize = 32 * 1024;

/// Code 200.
pub fn update_and_create(broker: &Arc<Broker>, request: &Command) -> Result<Done, Refusal> {
    broker.refuse_on_slave()?;
    let group = FullGroup::from_json(&request.body)
        .map_err(|error| Refusal::error(format!("the body is not a consumer group: {error}")))?;
    set_all(broker, vec![group], request)
}

/// Code 225.
pub fn update_and_create_list(broker: &Arc<Broker>, request: &Command) -> Result<Done, Refusal> {
    broker.refuse_on_slave()?;
    let list = GroupsToSet::from_json(&request.body).map_err(|error| {
        Refusal::error(format!(
            "the body is not a list of consumer groups: {error}"
        ))
    })?;
    set_all(broker, list.groups, request)
}

/// Checks all groups before it sets the first.
fn set_all(
    broker: &Arc<Broker>,
    mut groups: Vec<FullGroup>,
    request: &Command,
) -> Result<Done, Refusal> {
    let durability = broker.begin_change().synced();
    groups
        .iter_mut()
        .try_for_each(check)
        .map_err(Refusal::error)?;
    let mut writer = broker.journal_writer()?;
    let names: HashSet<&str> = groups.iter().map(|group| &*group.group_name).collect();
    let added: Vec<&str> = names
        .iter()
        .copied()
        .filter(|name| !broker.groups.contains(name))
        .collect();
    added
        .iter()
        .try_for_each(|name| check_new_name(name))
        .map_err(Refusal::error)?;
    broker.check_room_for_groups(added.len())?;
    let now_ms = broker.clock.now_ms();
    let (mut groups_version, mut topics_version) =
        (broker.groups.version(), broker.topics.version());
    let mut topics: Vec<TopicConfig> = groups
        .iter()
        .filter_map(|group| with_more_queues(broker, group))
        .collect();
    // If a list names a group twice, its retry topic keeps the higher number of queues.
    topics.sort_by_key(|topic| (topic.read_queue_nums, topic.write_queue_nums));
    let changes_topic = !topics.is_empty();
    let group_changes = groups.iter().map(|group| {
        groups_version = groups_version.next(now_ms);
        Change::Group(groups_version, group.clone())
    });
    let topic_changes = topics.into_iter().map(|topic| {
        topics_version = topics_version.next(now_ms);
        Change::Topic(topics_version, broker.topics.keeping_extras(topic))
    });
    // A long list takes several records, and the first ones may be written.
    let written = writer.write(group_changes.chain(topic_changes));
    if changes_topic {
        broker.registration.changed();
    }
    written?;
    for group in names {
        tracing::info!(group, "consumer group set");
    }
    Ok(Done::when(durability, writer.end(), success(request)).and_registered(changes_topic))
}

fn check(group: &mut FullGroup) -> Result<(), String> {
    if group.group_name.is_empty() {
        return Err("the body is not a consumer group: groupName is missing".to_owned());
    }
    if !(0..=MAX_QUEUES).contains(&group.retry_queue_nums) {
        return Err(format!(
            "retryQueueNums is {}, a topic has 0 to {MAX_QUEUES} queues",
            group.retry_queue_nums
        ));
    }
    if let Some(why) = SubscriptionGroupConfig::remove_unsupported(&mut group.extras).pop() {
        return Err(why);
    }
    let len = group.to_wire().len();
    if len > MAX_GROUP_LEN {
        return Err(format!(
            "the settings of a group have {len} bytes, at most {MAX_GROUP_LEN} are allowed"
        ));
    }
    let policy = group.extras.group_retry_policy.as_ref();
    policy
        .map_or(Ok(()), check_policy)
        .map_err(|why| format!("groupRetryPolicy: {why}"))
}

fn check_policy(policy: &RetryPolicy) -> Result<(), String> {
    if let Some(kind) = policy
        .kind
        .as_deref()
        .filter(|kind| !["CUSTOMIZED", "EXPONENTIAL"].contains(kind))
    {
        return Err(format!(
            "type is {kind}, it must be CUSTOMIZED or EXPONENTIAL"
        ));
    }
    let pauses = policy
        .customized
        .as_ref()
        .and_then(|listed| listed.next.as_ref());
    if pauses.is_some_and(|pauses| pauses.is_empty() || pauses.iter().any(|ms| *ms < 0)) {
        return Err("next must list at least one pause, and none below 0".to_owned());
    }
    let growing = policy.exponential.clone().unwrap_or_default();
    for (name, value, least) in [
        ("initial", growing.initial, 0),
        ("max", growing.max, 0),
        ("multiplier", growing.multiplier, 1),
    ] {
        if let Some(value) = value.filter(|value| *value < least) {
            return Err(format!("{name} is {value}, it must be at least {least}"));
        }
    }
    Ok(())
}

/// The group's retry topic with as many queues as the group's setting says, if it exists and has fewer. Queues are never removed,
/// because they may contain messages.
fn with_more_queues(broker: &Broker, group: &SubscriptionGroupConfig) -> Option<TopicConfig> {
    let (known, queues) = (
        broker.topics.get(&name::retry_topic(&group.group_name))?,
        group.retry_queue_nums,
    );
    (known.read_queue_nums.min(known.write_queue_nums) < queues).then(|| TopicConfig {
        read_queue_nums: known.read_queue_nums.max(queues),
        write_queue_nums: known.write_queue_nums.max(queues),
        ..(*known).clone()
    })
}

/// Code 201.
pub fn get_all(broker: &Arc<Broker>, request: &Command) -> Handled {
    Ok(success(request).with_body(broker.groups.to_body().to_wire()))
}

/// Code 207.
pub fn delete(broker: &Arc<Broker>, request: &Command) -> Result<Done, Refusal> {
    let durability = broker.begin_change().synced();
    broker.refuse_on_slave()?;
    let header: DeleteSubscriptionGroupRequest<'_> = request.header()?;
    let (group, mut writer) = (header.group_name, broker.journal_writer()?);
    let version = broker.groups.version().next(broker.clock.now_ms());
    let was_there = broker.groups.contains(group);
    let settings = was_there.then(|| Change::GroupDeleted(version, group.to_owned()));
    let removes_offsets = header.remove_offset || header.clean_offset == Some(true);
    let offsets = removes_offsets.then(|| Change::OffsetsDeleted {
        group: group.to_owned(),
        topic: None,
    });
    writer.write(settings.into_iter().chain(offsets))?;
    if was_there {
        tracing::info!(group, "consumer group deleted");
    }
    if broker.config.get().broker.auto_delete_unused_stats {
        broker.stats.group_deleted(group);
    }
    Ok(Done::when(durability, writer.end(), success(request)))
}

/// Code 352. Asking makes no group; a 5.3 broker makes one.
pub fn get(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetSubscriptionGroupConfigRequest<'_> = request.header()?;
    let Some(group) = broker.groups.entry(header.group) else {
        let remark = format!("No group in this broker. group: {}", header.group);
        return Err(Refusal::new(response::SUBSCRIPTION_GROUP_NOT_EXIST, remark));
    };
    Ok(success(request).with_body(group.to_wire()))
}
