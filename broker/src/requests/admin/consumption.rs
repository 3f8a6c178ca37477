//! Admin requests for the offsets of queues and the progress of consumer groups (`AdminBrokerProcessor` of RocketMQ
//! 4.9.8).

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::body::{
    ConsumeProgress, ConsumeStats, ConsumeStatsList, MessageQueue, OffsetWrapper,
    QueryCorrectionOffsetBody, QueueProgress, TopicConfig, TopicOffset, TopicStatsTable,
};
use minimq_protocol::header::{
    GetConsumeStatsInBroker, GetConsumeStatsRequest, GetTopicStatsInfoRequest,
    QueryCorrectionOffsetRequest, WITHOUT_DROPPED_FIELD,
};

use super::super::context::{Handled, success};
use crate::base::Refusal;
use crate::consume::positions::GroupQueue;
use crate::lag::{has_unsubscribed, is_offline_and_unsubscribed, topics_of};
use crate::services::Broker;
use crate::state::MAX_QUEUES;

pub(super) fn store_time(broker: &Broker, topic: &str, queue_id: i32, offset: i64) -> Option<i64> {
    let time = broker
        .archive_reads
        .store_time_or_estimate(&broker.store, topic, queue_id, offset);
    time.inspect_err(
        |error| tracing::warn!(topic, queue_id, offset, %error, "a store time cannot be read"),
    )
    .ok()
    .flatten()
}

fn add_progress(
    broker: &Broker,
    group: &str,
    topic: &str,
    queues: i32,
    table: &mut BTreeMap<MessageQueue, OffsetWrapper>,
) {
    let counts_losses = !is_offline_and_unsubscribed(broker, group, topic);
    for queue_id in 0..queues {
        // The backlog leaves out messages that were deleted before the group consumed them. Record them as lost.
        if counts_losses {
            broker
                .positions
                .count_deleted(GroupQueue::new(group, topic, queue_id));
        }
        let backlog = broker.positions.backlog(group, topic, queue_id);
        // Tools compute the lag as the queue's end minus the consumer offset. Report the offset for which that
        // difference equals the backlog.
        let consumed = backlog.end - backlog.messages;
        let last_store_time = (consumed > 0)
            .then(|| store_time(broker, topic, queue_id, consumed - 1))
            .flatten();
        let progress = OffsetWrapper {
            broker_offset: backlog.end,
            consumer_offset: consumed,
            last_timestamp: last_store_time.unwrap_or(0),
        };
        table.insert(
            MessageQueue::new(topic, &broker.identity.name, queue_id),
            progress,
        );
    }
}

pub(crate) fn consume_stats(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let header: GetConsumeStatsRequest<'_> = request.header()?;
    let group = header.consumer_group;
    let single_topic = header.topic.filter(|topic| !topic.trim().is_empty());
    let topic_list = header.topic_list.filter(|list| !list.trim().is_empty());
    let topics = match (single_topic, topic_list) {
        (Some(topic), _) => vec![topic.to_owned()],
        (None, Some(list)) => list.split(';').map(str::to_owned).collect(),
        (None, None) => topics_of(broker, group).into_iter().collect::<Vec<_>>(),
    };
    let mut offsets = BTreeMap::new();
    let mut body = ConsumeProgress::default();
    for topic in topics {
        let Some(settings) = broker.topics.get(&topic) else {
            tracing::debug!(group, topic, "consume stats: the topic is not known");
            continue;
        };
        // The topic is always left out if an online group has dropped it or broadcasts (`has_unsubscribed`). A topic
        // that an offline group has dropped is left out only on request.
        let is_dropped_and_excluded = request.ext.contains(WITHOUT_DROPPED_FIELD)
            && is_offline_and_unsubscribed(broker, group, &topic);
        if is_dropped_and_excluded
            || has_unsubscribed(broker, group, &topic)
            || !rights.sees_group_in_topic(group, &topic)
        {
            continue;
        }
        let queues = queues_in_use(&settings);
        add_progress(broker, group, &topic, queues, &mut offsets);
        body.consume_tps += broker.stats.group_tps(&topic, group);
    }
    let next_pull_offset = |queue: &MessageQueue, consumed| {
        broker
            .positions
            .next_pull_offset(group, &queue.topic, queue.queue_id, consumed)
    };
    let progress = offsets.into_iter().map(|(queue, entry)| {
        let progress = QueueProgress {
            broker_offset: entry.broker_offset,
            consumer_offset: entry.consumer_offset,
            last_timestamp: entry.last_timestamp,
            pull_offset: next_pull_offset(&queue, entry.consumer_offset),
        };
        (queue, progress)
    });
    body.offset_table = progress.collect();
    let mut answer = success(request).with_body(body.to_wire());
    // Header fields report the messages that were deleted before the group consumed them.
    for loss in broker.positions.losses.list() {
        if loss.group == group && rights.sees_group_in_topic(group, &loss.topic) {
            answer.ext.push(&loss.key(), &loss.messages.to_string());
        }
    }
    Ok(answer)
}

pub(crate) fn stats_of_all_groups(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Handled {
    let header: GetConsumeStatsInBroker = request.header()?;
    let only_ordered = header.is_order;
    let mut body = ConsumeStatsList {
        broker_addr: Some(broker.identity.address.clone()),
        ..Default::default()
    };
    for group in broker
        .groups
        .to_body()
        .subscription_group_table
        .into_keys()
        .filter(|group| rights.sees_group(group))
    {
        let mut stats = Vec::new();
        for topic in topics_of(broker, &group) {
            let Some(settings) = broker.topics.get(&topic) else {
                continue;
            };
            let is_unsubscribed = has_unsubscribed(broker, &group, &topic);
            if (only_ordered && !settings.order) || is_unsubscribed || !rights.sees_topic(&topic) {
                continue;
            }
            let mut table = BTreeMap::new();
            add_progress(broker, &group, &topic, queues_in_use(&settings), &mut table);
            // Saturating, because a group can commit an arbitrary offset.
            body.total_diff = table
                .values()
                .map(|progress| {
                    progress
                        .broker_offset
                        .saturating_sub(progress.consumer_offset)
                })
                .fold(body.total_diff, i64::saturating_add);
            stats.push(ConsumeStats {
                consume_tps: broker.stats.group_tps(&topic, &group),
                offset_table: table,
            });
        }
        body.consume_stats_list
            .push(BTreeMap::from([(group, stats)]));
    }
    Ok(success(request).with_body(body.to_wire()))
}

pub(crate) fn topic_stats(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetTopicStatsInfoRequest<'_> = request.header()?;
    let topic = header.topic;
    let settings = broker
        .topics
        .get(topic)
        .ok_or_else(|| Refusal::no_topic(topic))?;
    let reader = broker.store.reader();
    let mut body = TopicStatsTable::default();
    for queue_id in 0..queues_in_use(&settings) {
        let min_offset = broker.positions.first_offset(topic, queue_id);
        let max_offset = reader.max_offset(topic, queue_id).get().max(0);
        let is_read_only = queue_id >= settings.write_queue_nums;
        let is_empty = min_offset >= max_offset;
        if is_read_only && is_empty {
            continue;
        }
        let last_store_time = (max_offset > 0)
            .then(|| store_time(broker, topic, queue_id, max_offset - 1))
            .flatten();
        body.offset_table.insert(
            MessageQueue::new(topic, &broker.identity.name, queue_id),
            TopicOffset {
                last_update_timestamp: last_store_time.unwrap_or(0),
                max_offset,
                min_offset,
            },
        );
    }
    Ok(success(request).with_body(body.to_wire()))
}

/// Serves RocketMQ's `QUERY_CORRECTION_OFFSET`: for each queue, the lowest offset of all groups except the excluded
/// ones. Offsets before the queue's start are ignored. A result above the offset of `compare_group` is replaced by
/// `i64::MAX`.
pub(crate) fn correction_offsets(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Handled {
    let header: QueryCorrectionOffsetRequest<'_> = request.header()?;
    let topic = header.topic;
    let excluded_groups: Vec<&str> = header
        .filter_groups
        .unwrap_or_default()
        .split(',')
        .map(str::trim)
        .collect();
    let mut lowest: BTreeMap<i32, i64> = BTreeMap::new();
    for group in broker.offsets.groups_of(topic) {
        if excluded_groups.contains(&group.as_str()) || !rights.sees_group(&group) {
            continue;
        }
        for (queue_id, offset) in broker.offsets.queues(&group, topic) {
            let min = broker.store.reader().min_offset(topic, queue_id).get();
            if offset >= min {
                let lowest_so_far = lowest.entry(queue_id).or_insert(offset);
                *lowest_so_far = offset.min(*lowest_so_far);
            }
        }
    }
    let compared = broker.offsets.queues(header.compare_group, topic);
    for (queue_id, offset) in &mut lowest {
        if compared
            .get(queue_id)
            .is_some_and(|compared_offset| *offset > *compared_offset)
        {
            *offset = i64::MAX;
        }
    }
    let body = QueryCorrectionOffsetBody {
        correction_offsets: lowest,
    };
    Ok(success(request).with_body(body.to_wire()))
}

/// The number of queues that can hold messages, including read-only and write-only queues.
pub(super) fn queues_in_use(topic: &TopicConfig) -> i32 {
    topic
        .read_queue_nums
        .max(topic.write_queue_nums)
        .min(MAX_QUEUES)
}
