//! Prometheus metrics of the archive. They come from local state, without a request to the archive.

use std::fmt;

use minimq_common::monitoring::Series;
use minimq_protocol::body::TopicRetention;

use crate::services::Broker;

use super::gauge_value;

pub(super) fn write_metrics(broker: &Broker, series: &mut Series<'_>) -> fmt::Result {
    let status = broker.archiver.status();
    if status.location.is_none() && status.problem.is_none() {
        return Ok(());
    }
    let is_failing = status.problem.is_some() || broker.archive_reads.failure().is_some();
    let reads = broker.archive_reads.stats();
    for (name, help, gauge) in [
        (
            "minimq_archive_failing",
            "1 while the archive cannot be written or read",
            i64::from(is_failing),
        ),
        (
            "minimq_archive_held_bytes",
            "Bytes of the log that are due for deletion and wait for the archive",
            status.held_bytes,
        ),
        (
            "minimq_archive_expired_segments",
            "Segments whose objects are yet to be deleted",
            gauge_value(status.awaiting_deletion),
        ),
        (
            "minimq_archive_cached_bytes",
            "Bytes of the archive in memory",
            reads.cached_bytes as i64,
        ),
        (
            "minimq_archive_lost_messages",
            "Messages that have left the log without reaching the archive",
            status.topics.iter().map(|topic| topic.lost_messages).sum(),
        ),
    ] {
        series.one(name, help, gauge)?;
    }
    for (name, help, counter) in [
        (
            "minimq_archive_uploaded_segments",
            "Segments written to the archive",
            status.uploaded_segments,
        ),
        (
            "minimq_archive_uploaded_bytes",
            "Bytes written to the archive",
            status.uploaded_bytes,
        ),
        (
            "minimq_archive_write_failures",
            "Attempts to check or change the archive that failed",
            status.failures,
        ),
        (
            "minimq_archive_reads",
            "Requests to the archive for readers",
            reads.requests,
        ),
        (
            "minimq_archive_read_bytes",
            "Bytes read from the archive",
            reads.read_bytes,
        ),
        (
            "minimq_archive_read_failures",
            "Reads of the archive that failed or brought damaged bytes",
            reads.failures,
        ),
    ] {
        series.one(name, help, counter)?;
    }
    // A slave writes no per-topic series: dashboards sum over all brokers, and would count its topics twice.
    if broker.config.get().is_slave() || status.topics.is_empty() {
        return Ok(());
    }
    write_topic_metrics(&status.topics, broker.clock.now_ms(), series)
}

fn write_topic_metrics(
    topics: &[TopicRetention],
    now_ms: i64,
    series: &mut Series<'_>,
) -> fmt::Result {
    let mut add_family = |name: &str, help: &str, value_of: &dyn Fn(&TopicRetention) -> i64| {
        let mut family = series.family(name, help)?;
        topics
            .iter()
            .try_for_each(|topic| family.add([("topic", topic.topic.as_str())], value_of(topic)))
    };
    add_family(
        "minimq_archive_segments",
        "Segments in the archive",
        &|topic| topic.segments,
    )?;
    add_family(
        "minimq_archive_messages",
        "Messages in the archive",
        &|topic| topic.messages,
    )?;
    add_family(
        "minimq_archive_size_bytes",
        "Size of the segments in the archive",
        &|topic| topic.bytes,
    )?;
    add_family(
        "minimq_archive_waiting_messages",
        "Messages that are not in the archive yet",
        &|topic| topic.waiting_messages,
    )?;
    add_family(
        "minimq_archive_waiting_seconds",
        "Age of the oldest message that is not in the archive yet",
        &|topic| {
            topic
                .waiting_since_ms
                .map_or(0, |since_ms| (now_ms - since_ms).max(0) / 1000)
        },
    )
}
