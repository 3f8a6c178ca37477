//! Warns of changes that can break the order of messages. Producers map a key to one of all writable queues of a topic, so any change of
//! that list moves keys to other queues.

use std::collections::BTreeMap;

use minimq_protocol::body::{FullGroup, FullTopic, TopicConfig};
use minimq_protocol::perm;

use crate::context::Context;

/// The number of queues that take messages, by the address of a master.
pub(crate) type WritableQueues<'a> = BTreeMap<&'a str, i32>;

pub(crate) fn writable_queues(topic: &TopicConfig) -> i32 {
    if perm::is_writable(topic.perm) {
        topic.write_queue_nums
    } else {
        0
    }
}

/// To be called before the change. The sets that `planned` does not name stay as they are.
pub(crate) async fn warn_of_new_queues(
    cx: &Context,
    topic: &FullTopic,
    planned: &WritableQueues<'_>,
) {
    let name = &topic.topic_name;
    let is_ordered = topic.extras.message_type() == Some("FIFO")
        || matches!(cx.admin.order_config(name).await, Ok(Some(_)));
    if is_ordered && moves_keys(cx, name, planned).await && may_have_messages(cx, name).await {
        cx.reach.warn(format!(
            "this changes the writable queues of the ordered topic {name}, so a new message can pass an earlier one with the same key. \
             To keep the order, pause its producers until its groups have no lag. With a catalog, `topic resize` and `broker drain` do that"
        ));
    }
}

/// To be called before all topics of these masters are opened or closed for producers.
pub(crate) async fn warn_of_write_permission(cx: &Context, masters: &[String], is_writable: bool) {
    let tables = cx.all(masters, |addr| cx.admin.full_topics(addr)).await;
    let mut topics = BTreeMap::new();
    for (addr, table) in masters.iter().zip(&tables) {
        for (name, topic) in table.iter().flat_map(|table| &table.topic_config_table) {
            let (_, planned) = topics.entry(name).or_insert((topic, WritableQueues::new()));
            planned.insert(
                addr,
                if is_writable {
                    writable_queues(topic)
                } else {
                    0
                },
            );
        }
    }
    cx.all(&Vec::from_iter(topics.into_values()), |(topic, planned)| {
        warn_of_new_queues(cx, topic, planned)
    })
    .await;
}

pub(crate) fn warn_of_unordered_group(cx: &Context, before: &FullGroup, after: &FullGroup) {
    let is_ordered = |group: &FullGroup| group.extras.consume_message_orderly == Some(true);
    if is_ordered(before) && !is_ordered(after) {
        cx.reach.warn(format!(
            "this turns consumeMessageOrderly off, so group {} no longer gets messages in order",
            after.group_name
        ));
    }
}

async fn moves_keys(cx: &Context, topic: &str, planned: &WritableQueues<'_>) -> bool {
    let Ok(route) = cx.admin.topic_route(topic).await else {
        return false;
    };
    let mut before = WritableQueues::new();
    for (set, addr) in route.each_broker() {
        let queues = route
            .data
            .queue_datas
            .iter()
            .find(|queues| queues.broker_name == set && perm::is_writable(queues.perm));
        before.insert(addr, queues.map_or(0, |queues| queues.write_queue_nums));
    }
    let mut after = before.clone();
    after.extend(planned);
    before.retain(|_, count| *count > 0);
    after.retain(|_, count| *count > 0);
    // Closing or opening the whole topic only pauses its producers.
    before != after && !before.is_empty() && !after.is_empty()
}

async fn may_have_messages(cx: &Context, topic: &str) -> bool {
    let Ok(stats) = cx.admin.topic_stats(topic).await else {
        return true;
    };
    stats
        .offset_table
        .into_iter()
        .any(|(_, ends)| ends.min_offset < ends.max_offset)
}
