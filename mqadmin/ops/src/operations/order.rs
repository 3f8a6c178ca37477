//! Finds the changes that can break the order of messages. Producers map a key to a position in the list of a topic's
//! writable queues, so any change of that list moves keys to other queues.

use std::collections::{BTreeMap, BTreeSet};

use minimq_client::Error;
use minimq_client::route::Route;
use minimq_protocol::body::TopicConfig;
use minimq_protocol::perm;

use super::risks::Risk;
use crate::connection::context::Context;

/// The number of writable queues, keyed by the name of a broker set or by the address of its master.
pub type WritableQueues<'a> = BTreeMap<&'a str, i32>;

pub fn writable_queues(topic: &TopicConfig) -> i32 {
    if perm::is_writable(topic.perm) {
        topic.write_queue_nums
    } else {
        0
    }
}

pub(super) async fn is_declared_ordered(
    cx: &Context,
    name: &str,
    topic: Option<&TopicConfig>,
) -> bool {
    topic.is_some_and(TopicConfig::is_fifo)
        || matches!(cx.admin.order_config(name).await, Ok(Some(_)))
}

/// The topics that are consumed in order at this master: a consumer has locked one of their queues, or a group with
/// `consumeMessageOrderly` has offsets in them.
pub(super) async fn consumed_in_order(
    cx: &Context,
    master: &str,
) -> Result<BTreeSet<String>, Error> {
    let locks = cx.admin.queue_locks(master).await?.locks;
    let mut topics = BTreeSet::from_iter(locks.into_iter().map(|lock| lock.queue.topic));
    let mut groups = cx.admin.groups(master).await?.subscription_group_table;
    groups.retain(|_, group| group.consume_message_orderly == Some(true));
    if !groups.is_empty() {
        let offsets = cx.admin.all_consumer_offsets(master).await?.offset_table;
        // The keys are `TOPIC@GROUP`.
        let topics_and_groups = offsets.keys().filter_map(|key| key.split_once('@'));
        topics.extend(
            topics_and_groups
                .filter(|(_, group)| groups.contains_key(*group))
                .map(|(topic, _)| topic.to_owned()),
        );
    }
    Ok(topics)
}

/// Warns about each ordered topic whose keys would move if these masters gained or lost their write permission. Call it
/// before changing the permission.
pub async fn warn_if_permission_moves_keys(
    cx: &Context,
    masters: &[String],
    will_be_writable: bool,
) {
    let tables = cx
        .map_concurrently(masters, |addr| cx.admin.topic_configs(addr))
        .await;
    // For each topic: its configuration, and its writable queues at these masters after the change.
    let mut topics = BTreeMap::new();
    for (addr, table) in masters.iter().zip(&tables) {
        for (name, topic) in table.iter().flat_map(|table| &table.topic_config_table) {
            let (_, planned) = topics.entry(name).or_insert((topic, WritableQueues::new()));
            planned.insert(
                addr,
                if will_be_writable {
                    writable_queues(topic)
                } else {
                    0
                },
            );
        }
    }
    cx.map_concurrently(
        &Vec::from_iter(topics.into_values()),
        async |(topic, planned)| {
            let name = &topic.topic_name;
            if is_declared_ordered(cx, name, Some(topic)).await
                && moves_routed_keys(cx, name, planned).await
                && may_have_messages(cx, name).await
            {
                let risk = Risk::MovedKeys { has_catalog: false };
                cx.reach.warn(format!("topic {name}: {risk}"));
            }
        },
    )
    .await;
}

/// Whether `planned` maps keys to other queues than the topic's current route does. `planned` is keyed by master
/// address.
pub(super) async fn moves_routed_keys(
    cx: &Context,
    topic: &str,
    planned: &WritableQueues<'_>,
) -> bool {
    let Ok(route) = cx.admin.topic_route(topic).await else {
        return false;
    };
    let before = route
        .each_broker()
        .map(|(set, addr)| (addr, routed_writable_queues(&route, set)));
    moves_keys(before.collect(), planned)
}

pub(super) fn routed_writable_queues(route: &Route, set: &str) -> i32 {
    let mut queues_by_set = route.data.queue_datas.iter();
    queues_by_set
        .find(|queues| queues.broker_name == set && perm::is_writable(queues.perm))
        .map_or(0, |queues| queues.write_queue_nums)
}

/// Whether the planned change maps keys to other queues. Sets that `planned` does not name stay as they are.
pub(super) fn moves_keys<'a>(mut before: WritableQueues<'a>, planned: &WritableQueues<'a>) -> bool {
    let mut after = before.clone();
    after.extend(planned);
    before.retain(|_, count| *count > 0);
    after.retain(|_, count| *count > 0);
    // A change from or to no writable queues moves no key: it only resumes or pauses the producers.
    before != after && !before.is_empty() && !after.is_empty()
}

pub(super) async fn may_have_messages(cx: &Context, topic: &str) -> bool {
    let Ok(stats) = cx.admin.topic_stats(topic).await else {
        return true;
    };
    stats
        .offset_table
        .into_iter()
        .any(|(_, offsets)| offsets.min_offset < offsets.max_offset)
}
