//! Prometheus metrics of message traffic by topic: stored and delivered messages, sizes, dead letters and transactions.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering;

use minimq_common::acl::is_retry_or_dlq_topic;
use minimq_common::monitoring::{Histogram, Series};
use minimq_protocol::name;

use super::{bool_label, is_system};
use crate::services::Broker;
use crate::statistics::{FINISH_ENDS_S, Kind, SIZE_ENDS, Sizes, Transactions};

/// The pseudo consumer group under which RocketMQ 5.x reports the delivery of delayed messages.
const SCHEDULE_GROUP: &str = "SCHEDULE_CONSUMER";

struct StoredRow {
    topic: Box<str>,
    message_type: &'static str,
    sizes: Sizes,
}

impl StoredRow {
    fn labels(&self) -> [(&str, &str); 3] {
        [
            ("topic", &self.topic),
            ("message_type", self.message_type),
            ("is_system", bool_label(name::is_system_topic(&self.topic))),
        ]
    }
}

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let stored_by_topic = broker.stats.puts.all().into_iter();
    // Dead letters are counted by group below.
    let stored: Vec<StoredRow> = stored_by_topic
        .filter(|(topic, _)| !is_retry_or_dlq_topic(topic))
        .flat_map(|(topic, puts)| {
            let to_row = |(message_type, sizes)| StoredRow {
                topic: topic.clone(),
                message_type,
                sizes,
            };
            puts.by_type().map(to_row).collect::<Vec<_>>()
        })
        .collect();
    let mut family = series.family("rocketmq_messages_in", "Messages stored")?;
    for row in &stored {
        family.add(row.labels(), row.sizes.messages())?;
    }
    drop(family);
    let mut family = series.family("rocketmq_throughput_in", "Bytes of messages stored")?;
    for row in &stored {
        family.add(row.labels(), row.sizes.bytes)?;
    }
    drop(family);
    let mut family = series.family("rocketmq_message_size", "Sizes of messages stored, bytes")?;
    for row in &stored {
        let bucket_bounds = SIZE_ENDS.map(f64::from).into_iter().chain([f64::INFINITY]);
        let sizes = Histogram {
            sum: row.sizes.bytes as f64,
            classes: bucket_bounds.zip(row.sizes.classes).collect(),
        };
        family.add(row.labels(), sizes)?;
    }
    drop(family);
    write_delivered(broker, series)?;
    let mut family = series.family(
        "rocketmq_send_to_dlq_messages",
        "Messages that became dead letters",
    )?;
    // Prometheus sees no increase if a series first appears with the value 1. So start with 0 for every `topic@group`
    // that has had deliveries, to make its first dead letter visible.
    let deliveries = broker.stats.sums(Kind::GroupGetNums).into_iter();
    let mut dead_letter_counts: BTreeMap<_, _> = deliveries
        .filter(|(key, _)| !is_retry_or_dlq_topic(key))
        .map(|(key, _)| (key, 0))
        .collect();
    dead_letter_counts.extend(broker.stats.sums(Kind::DeadLetters));
    for (key, messages) in &dead_letter_counts {
        family.add(labels_of(key), *messages)?;
    }
    Ok(())
}

/// `key` has the form `topic@group`.
fn labels_of(key: &str) -> [(&str, &str); 3] {
    let (topic, group) = key.split_once('@').unwrap_or((key, ""));
    [
        ("topic", topic),
        ("consumer_group", group),
        ("is_system", bool_label(is_system(topic, group))),
    ]
}

fn write_delivered(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let metrics = [
        (
            "rocketmq_messages_out",
            "Messages given to consumers",
            Kind::GroupGetNums,
            Kind::QueueGetNums,
        ),
        (
            "rocketmq_throughput_out",
            "Bytes of messages given to consumers",
            Kind::GroupGetSize,
            Kind::QueueGetSize,
        ),
    ];
    for (name, help, consumed_stat, delayed_stat) in metrics {
        let mut family = series.family(name, help)?;
        for (key, sum) in broker.stats.sums(consumed_stat) {
            if !is_retry_or_dlq_topic(&key) {
                family.add(labels_of(&key), sum)?;
            }
        }
        // `delayed_stat` counts the delayed messages that have become due, for each delay level. As in RocketMQ 5.x,
        // their sum is reported as consumed by a pseudo group.
        let delivered: u64 = broker
            .stats
            .sums(delayed_stat)
            .iter()
            .map(|(_, sum)| sum)
            .sum();
        if delivered > 0 {
            let key = format!("{}@{SCHEDULE_GROUP}", name::SCHEDULE_TOPIC);
            family.add(labels_of(&key), delivered)?;
        }
    }
    Ok(())
}

pub(super) fn write_transaction_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let topics = broker.stats.transactions.all();
    let commits_by_latency_bucket = |stats: &Transactions| -> Vec<u64> {
        let counts = stats.committed.iter();
        counts.map(|count| count.load(Ordering::Relaxed)).collect()
    };
    let mut family = series.family("rocketmq_commit_messages", "Transactions committed")?;
    for (topic, stats) in &topics {
        family.add(
            [("topic", topic)],
            commits_by_latency_bucket(stats).iter().sum::<u64>(),
        )?;
    }
    drop(family);
    let mut family = series.family("rocketmq_rollback_messages", "Transactions rolled back")?;
    for (topic, stats) in &topics {
        family.add(
            [("topic", topic)],
            stats.rolled_back.load(Ordering::Relaxed),
        )?;
    }
    drop(family);
    let help = "Transactions since the start that have not ended";
    let mut family = series.family("rocketmq_half_messages", help)?;
    for (topic, stats) in &topics {
        family.add([("topic", topic)], stats.open())?;
    }
    drop(family);
    // Despite the name, RocketMQ 5.x reports seconds here, and dashboards expect seconds.
    let mut family = series.family(
        "rocketmq_finish_message_latency_milliseconds",
        "Seconds, in spite of the name, from making a message to committing it",
    )?;
    for (topic, stats) in &topics {
        let bounds = FINISH_ENDS_S.map(|end| end as f64).into_iter();
        let bounds = bounds.chain([f64::INFINITY]);
        let commit_latencies = Histogram {
            sum: stats.seconds.load(Ordering::Relaxed) as f64,
            classes: bounds.zip(commits_by_latency_bucket(stats)).collect(),
        };
        family.add([("topic", topic)], commit_latencies)?;
    }
    Ok(())
}
