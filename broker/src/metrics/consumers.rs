//! Prometheus metrics of consumer lag: for each group and topic, and for each queue, so that a single blocked queue is
//! visible. Unlike in RocketMQ 5.x, groups without members are included, because their lag grows most.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use minimq_common::monitoring::Series;
use minimq_protocol::name;
use tokio::time::Instant;

use crate::consume::positions::Losses;
use crate::services::Broker;
use crate::state::MAX_QUEUES;

use super::{bool_label, is_system};

/// How long one scrape may spend on lookups that can read the disk. After that, the remaining groups are reported
/// without the ages of their messages, and with a lag of 0 in queues where they have no offset.
const LOOKUP_BUDGET: Duration = Duration::from_millis(300);

struct QueueProgress {
    queue_id: i32,
    /// Offset of the first message that is not consumed.
    consumer_offset: i64,
    /// Offset of the first message that is not pulled.
    pull_offset: i64,
    max_offset: i64,
    /// How many messages are in flight, and how many have yet to be handed to a consumer. `None` unless the group is in
    /// receive mode.
    in_flight_and_waiting: Option<(i64, i64)>,
}

impl QueueProgress {
    fn lag(&self) -> i64 {
        let pull_mode_lag = (self.max_offset - self.consumer_offset).max(0);
        self.in_flight_and_waiting
            .map_or(pull_mode_lag, |(in_flight, waiting)| in_flight + waiting)
    }

    /// The number of messages that have yet to be handed to a consumer.
    fn ready(&self) -> i64 {
        self.in_flight_and_waiting.map_or(
            (self.max_offset - self.pull_offset).max(0),
            |(_, waiting)| waiting,
        )
    }
}

struct Progress {
    group: String,
    topic: String,
    queues: Vec<QueueProgress>,
    /// The ages in ms of the oldest unconsumed and of the oldest unpulled message. `None` if `LOOKUP_BUDGET` was used
    /// up.
    ages_ms: Option<(i64, i64)>,
}

impl Progress {
    fn labels(&self) -> [(&str, &str); 4] {
        [
            ("topic", &self.topic),
            ("consumer_group", &self.group),
            (
                "is_retry",
                bool_label(self.topic.starts_with(name::RETRY_PREFIX)),
            ),
            ("is_system", bool_label(is_system(&self.topic, &self.group))),
        ]
    }

    fn sum(&self, value_of: impl Fn(&QueueProgress) -> i64) -> i64 {
        self.queues.iter().map(value_of).sum()
    }
}

/// The (topic, group) pairs to report. A group is reported with:
///
/// - the topics in which it has offsets, unless it was deleted or has dropped the topic
/// - the topics to which its members subscribe
/// - its retry topic, if messages wait there
fn topic_group_pairs(broker: &Broker) -> BTreeSet<(String, String)> {
    let offsets = broker.offsets.to_wrapper().offset_table;
    let mut pairs: BTreeSet<(String, String)> = offsets
        .keys()
        .filter_map(|key| key.split_once('@'))
        .filter(|(_, group)| !name::is_system_group(group))
        .filter(|(topic, group)| {
            let exists = broker.clients.is_online(group) || broker.groups.contains(group);
            exists && !broker.positions.has_unsubscribed(group, topic)
        })
        .map(|(topic, group)| (topic.to_owned(), group.to_owned()))
        .collect();
    for group in broker.clients.consumer_groups() {
        let topics = broker.clients.topics_of(&group).into_iter();
        pairs.extend(topics.map(|topic| (topic, group.clone())));
    }
    let (_version, groups) = broker.groups.snapshot();
    for group in groups {
        let retry_topic = broker.receives.unfinished_retry_topic(&group.group_name);
        pairs.extend(retry_topic.map(|topic| (topic, group.group_name.clone())));
    }
    pairs
}

/// In a queue where the group has no offset, its lag is measured from the offset at which it would start.
fn progress_by_queue(
    broker: &Broker,
    topic: &str,
    group: &str,
    queue_count: i32,
    within_budget: bool,
) -> Vec<QueueProgress> {
    let reader = broker.store.reader();
    let progress_of = |queue_id| {
        let max_offset = reader.max_offset(topic, queue_id).get().max(0);
        let known_offset = broker.positions.known_position(group, topic, queue_id);
        let consumer_offset = known_offset.unwrap_or_else(|| {
            if within_budget {
                broker.positions.start_offset(group, topic, queue_id)
            } else {
                max_offset
            }
        });
        let receive_stats = broker.positions.receive_stats(group, topic, queue_id);
        QueueProgress {
            queue_id,
            consumer_offset,
            pull_offset: receive_stats.as_ref().map_or_else(
                || {
                    broker
                        .positions
                        .next_pull_offset(group, topic, queue_id, consumer_offset)
                },
                |stats| stats.cursor,
            ),
            in_flight_and_waiting: receive_stats.map(|stats| (stats.in_flight, stats.waiting)),
            max_offset,
        }
    };
    (0..queue_count.min(MAX_QUEUES)).map(progress_of).collect()
}

/// The age of the oldest of the messages at these (queue id, offset) positions; 0 if there is none.
fn oldest_age_ms(broker: &Broker, topic: &str, positions: impl Iterator<Item = (i32, i64)>) -> i64 {
    let times = positions.filter_map(|(queue_id, offset)| {
        broker
            .archive_reads
            .estimated_store_time(&broker.store, topic, queue_id, offset)
    });
    let now_ms = broker.clock.now_ms();
    times.min().map_or(0, |time| (now_ms - time).max(0))
}

fn message_ages_ms(broker: &Broker, topic: &str, queues: &[QueueProgress]) -> (i64, i64) {
    let lagging = queues.iter().filter(|queue| queue.lag() > 0);
    let ready = queues.iter().filter(|queue| queue.ready() > 0);
    (
        oldest_age_ms(
            broker,
            topic,
            lagging.map(|queue| (queue.queue_id, queue.consumer_offset)),
        ),
        oldest_age_ms(
            broker,
            topic,
            ready.map(|queue| (queue.queue_id, queue.pull_offset)),
        ),
    )
}

fn write_losses(losses: &Losses, series: &mut Series<'_>) -> fmt::Result {
    series.one(
        "minimq_consumer_lost_messages",
        "Messages that were deleted or damaged before a group had consumed them",
        losses.total(),
    )?;
    let mut family = series.family(
        "minimq_group_lost_messages",
        "Lost messages, by group and topic",
    )?;
    losses.list().iter().try_for_each(|loss| {
        family.add(
            [("topic", &loss.topic), ("consumer_group", &loss.group)],
            loss.messages,
        )
    })
}

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    // A slave reports only if it cannot copy the log, since its master may then be gone. Otherwise the master reports
    // the same lag, and dashboards that sum over all brokers would count it twice.
    if broker.config.get().is_slave() && broker.write_problem().is_none() {
        return Ok(());
    }
    write_losses(&broker.positions.losses, series)?;
    let started = Instant::now();
    let all: Vec<Progress> = topic_group_pairs(broker)
        .into_iter()
        .filter_map(|(topic, group)| {
            let queue_count = broker.topics.get(&topic)?.read_queue_nums;
            let within_budget = started.elapsed() < LOOKUP_BUDGET;
            let queues = progress_by_queue(broker, &topic, &group, queue_count, within_budget);
            Some(Progress {
                ages_ms: within_budget.then(|| message_ages_ms(broker, &topic, &queues)),
                queues,
                topic,
                group,
            })
        })
        .collect();

    type Value = fn(&Progress) -> Option<i64>;
    let group_metrics: [(&'static str, &str, Value); 5] = [
        (
            "rocketmq_consumer_lag_messages",
            "Messages that a group has not consumed",
            |progress| Some(progress.sum(QueueProgress::lag)),
        ),
        (
            "rocketmq_consumer_lag_latency_milliseconds",
            "How long the oldest of them waits",
            |progress| progress.ages_ms.map(|(unconsumed_ms, _)| unconsumed_ms),
        ),
        (
            "rocketmq_consumer_inflight_messages",
            "Messages that a group has pulled and not consumed",
            |progress| Some(progress.sum(|queue| queue.lag() - queue.ready())),
        ),
        (
            "rocketmq_consumer_queueing_latency_milliseconds",
            "How long the oldest message waits that a group has not pulled",
            |progress| progress.ages_ms.map(|(_, unpulled_ms)| unpulled_ms),
        ),
        (
            "rocketmq_consumer_ready_messages",
            "Messages that a group has not pulled",
            |progress| Some(progress.sum(QueueProgress::ready)),
        ),
    ];
    for (name, help, value) in group_metrics {
        let mut family = series.family(name, help)?;
        for progress in &all {
            if let Some(value) = value(progress) {
                family.add(progress.labels(), value)?;
            }
        }
    }
    type QueueValue = fn(&QueueProgress) -> i64;
    let queue_metrics: [(&'static str, &str, QueueValue); 2] = [
        (
            "minimq_consumer_queue_lag_messages",
            "Messages of a queue that a group has not consumed",
            QueueProgress::lag,
        ),
        (
            "minimq_consumer_queue_offset",
            "Offset of the first of them",
            |queue| queue.consumer_offset,
        ),
    ];
    for (name, help, value) in queue_metrics {
        let mut family = series.family(name, help)?;
        for progress in &all {
            for queue in &progress.queues {
                let queue_id = queue.queue_id.to_string();
                let labels = [
                    ("topic", progress.topic.as_str()),
                    ("consumer_group", &progress.group),
                    ("queue_id", &queue_id),
                ];
                family.add(labels, value(queue))?;
            }
        }
    }
    Ok(())
}
