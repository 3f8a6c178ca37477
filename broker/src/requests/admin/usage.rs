//! The admin request for the size of each topic: message count, estimated bytes, send rate and time of the newest
//! message.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::report::usage::{TopicUsage, UsageQuery, UsageReport};
use minimq_store::consume_queue::queue::ConsumeQueue;
use minimq_store::consume_queue::usage::QueueUsage;
use tokio::time::Instant;

use super::super::context::{Handled, success};
use super::consumption::{queues_in_use, store_time};
use crate::base::Refusal;
use crate::services::Broker;

/// Queue sizes are first estimated without disk access. The estimates of the largest queues are then refined by
/// sampling their files: at most this many queues, for at most `SAMPLE_TIMEOUT`.
const MAX_SAMPLED_QUEUES: usize = 512;
const SAMPLE_TIMEOUT: Duration = Duration::from_millis(200);
/// Once a request has taken this long, the remaining topics are reported without the time of their newest message.
const TIMEOUT: Duration = Duration::from_millis(1500);

struct QueueEstimate {
    queue: Arc<ConsumeQueue>,
    usage: QueueUsage,
}

pub(crate) fn topic_usage(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let deadline = Instant::now() + TIMEOUT;
    let query = UsageQuery::from_json(&request.body).map_err(Refusal::invalid_query)?;
    let mut topics = match query.topic {
        Some(topic) => BTreeSet::from([topic]),
        None => all_topics(broker),
    };
    topics.retain(|topic| rights.sees_topic(topic));
    let mut estimates = Vec::from_iter(topics.iter().map(|topic| estimate_queues(broker, topic)));
    refine_largest(estimates.iter_mut().flatten().collect());
    let mut report = UsageReport::default();
    for (topic, queues) in topics.into_iter().zip(estimates) {
        let mut usage = count_messages_and_queues(broker, &topic);
        usage.bytes = queues.iter().map(|queue| queue.usage.bytes).sum();
        usage.purged_bytes = queues.iter().map(|queue| queue.usage.purged_bytes).sum();
        if usage.messages > 0 && Instant::now() < deadline {
            usage.last_ms = newest_time(broker, &queues).unwrap_or(0);
        }
        report.topics.insert(topic, usage);
    }
    Ok(success(request).with_body(report.to_wire()))
}

/// All configured topics, plus the internal topics that only the store knows.
fn all_topics(broker: &Broker) -> BTreeSet<String> {
    let stored = broker.store.queues().topics().into_iter().map(String::from);
    stored.chain(broker.topics.names_where(|_| true)).collect()
}

fn estimate_queues(broker: &Broker, topic: &str) -> Vec<QueueEstimate> {
    let queues = broker.store.queues().of_topic(topic).into_iter();
    queues
        .map(|queue| QueueEstimate {
            usage: QueueUsage::from_memory(&queue),
            queue,
        })
        .collect()
}

fn refine_largest(mut estimates: Vec<&mut QueueEstimate>) {
    let deadline = Instant::now() + SAMPLE_TIMEOUT;
    estimates.retain(|estimate| !estimate.usage.is_exact);
    estimates.sort_by_key(|estimate| Reverse(estimate.usage.bytes + estimate.usage.purged_bytes));
    let largest = estimates.into_iter().take(MAX_SAMPLED_QUEUES);
    for QueueEstimate { queue, usage } in largest.take_while(|_| Instant::now() < deadline) {
        if let Err(error) = usage.refine(queue) {
            tracing::debug!(topic = queue.topic(), %error, "cannot sample the sizes of a queue");
        }
    }
}

/// Counts the same queues as `consumption::topic_stats`. For an internal topic without settings, counts the messages in
/// the store's queues.
fn count_messages_and_queues(broker: &Broker, topic: &str) -> TopicUsage {
    let mut usage = TopicUsage::default();
    usage.rate = broker.stats.topic_tps(topic);
    if let Some(settings) = broker.topics.get(topic) {
        for queue_id in 0..queues_in_use(&settings) {
            let first = broker.positions.first_offset(topic, queue_id);
            let messages = (broker.store.reader().max_offset(topic, queue_id).get() - first).max(0);
            usage.messages += messages;
            let is_writable = queue_id < settings.write_queue_nums;
            usage.queues += i32::from(is_writable || messages > 0);
        }
    } else {
        let queues = broker.store.queues().of_topic(topic);
        usage.messages = queues
            .iter()
            .map(|queue| queue.max_offset() - queue.min_offset())
            .sum();
    }
    usage
}

/// The store time of a topic's newest message. Reads a single record if that is still in the commit log, and otherwise
/// looks up the last message of each queue.
fn newest_time(broker: &Broker, queues: &[QueueEstimate]) -> Option<i64> {
    let newest_log_offset = queues.iter().map(|queue| queue.usage.newest_at).max()?;
    let is_in_log = queues.iter().any(|queue| queue.usage.bytes > 0);
    if is_in_log && let Some(time) = broker.store.store_time_at(newest_log_offset) {
        return Some(time);
    }
    let last_store_time = |QueueEstimate { queue, .. }: &QueueEstimate| {
        store_time(
            broker,
            queue.topic(),
            queue.queue_id(),
            queue.max_offset() - 1,
        )
    };
    queues.iter().filter_map(last_store_time).max()
}
