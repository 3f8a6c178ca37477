//! Requests to change, list, delete and show groups: codes 200, 201, 207, and 352 of RocketMQ 5.x.

use std::sync::Arc;

use minimq_protocol::body::{SubscriptionGroupConfig, TopicConfig};
use minimq_protocol::code::response;
use minimq_protocol::header::{DeleteSubscriptionGroupRequest, GetSubscriptionGroupConfigRequest};
use minimq_protocol::{Command, name};

use crate::broker::Broker;
use crate::request::{Handled, Refusal, success};
use crate::saved::Full;
use crate::topic::MAX_QUEUES;

use super::auto_create::too_many;

/// Code 200.
pub fn update_and_create(broker: &Arc<Broker>, request: &Command) -> Handled {
    broker.refuse_on_slave()?;
    let group = SubscriptionGroupConfig::from_json(&request.body)
        .map_err(|error| Refusal::error(format!("the body is not a consumer group: {error}")))?;
    if group.group_name.is_empty() {
        return Err(Refusal::error(
            "the body is not a consumer group: groupName is missing",
        ));
    }
    if !(0..=MAX_QUEUES).contains(&group.retry_queue_nums) {
        return Err(Refusal::error(format!(
            "retryQueueNums is {}, a topic has 0 to {MAX_QUEUES} queues",
            group.retry_queue_nums
        )));
    }
    let retry_topic = name::retry_topic(&group.group_name);
    let retry_queues = group.retry_queue_nums;
    let (limit, now_ms) = (broker.config.get().max_groups, broker.clock.now_ms());
    let added = broker.groups.add(group.clone(), limit, now_ms);
    let (mut group_now, new) = added.map_err(|Full| Refusal::error(too_many(limit)))?;
    if !new {
        group_now = broker.groups.put(group, now_ms);
    }
    tracing::info!(group = %group_now.group_name, "consumer group set");
    broker.groups.save_changes()?;
    add_queues(broker, &retry_topic, retry_queues)?;
    Ok(success(request))
}

/// Adds queues to a group's retry topic, if it exists, to match the group's setting. Never removes any, because they
/// may contain messages.
fn add_queues(broker: &Arc<Broker>, retry_topic: &str, queues: i32) -> Result<(), Refusal> {
    let Some(known) = broker.topics.get(retry_topic) else {
        return Ok(());
    };
    if known.read_queue_nums.min(known.write_queue_nums) >= queues {
        return Ok(());
    }
    let topic = TopicConfig {
        read_queue_nums: known.read_queue_nums.max(queues),
        write_queue_nums: known.write_queue_nums.max(queues),
        ..(*known).clone()
    };
    let topic = broker.topics.put(topic, broker.clock.now_ms());
    broker.registration.topic_changed(&topic);
    broker.topics.save_changes()?;
    tokio::runtime::Handle::current().block_on(broker.name_servers_told());
    Ok(())
}

/// Code 201.
pub fn get_all(broker: &Arc<Broker>, request: &Command) -> Handled {
    Ok(success(request).with_body(broker.groups.to_wrapper().to_wire()))
}

/// Code 207.
pub fn delete(broker: &Arc<Broker>, request: &Command) -> Handled {
    broker.refuse_on_slave()?;
    let header: DeleteSubscriptionGroupRequest<'_> = request.header()?;
    if broker
        .groups
        .remove(header.group_name, broker.clock.now_ms())
    {
        tracing::info!(group = header.group_name, "consumer group deleted");
        broker.groups.save_changes()?;
    }
    if header.remove_offset || header.clean_offset == Some(true) {
        broker.offsets.remove_group(header.group_name);
    }
    if broker.config.get().broker.auto_delete_unused_stats {
        broker.stats.group_deleted(header.group_name);
    }
    Ok(success(request))
}

/// Code 352. Asking makes no group; a 5.3 broker makes one.
pub fn get(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetSubscriptionGroupConfigRequest<'_> = request.header()?;
    let Some(group) = broker.groups.get(header.group) else {
        let remark = format!("No group in this broker. group: {}", header.group);
        return Err(Refusal::new(response::SUBSCRIPTION_GROUP_NOT_EXIST, remark));
    };
    Ok(success(request).with_body(group.to_wire()))
}
