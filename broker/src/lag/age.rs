//! Finds the age of a consumer group's oldest unconsumed message in a topic. This reads from disk, so the time spent
//! and the number of queues read are limited.

use std::cmp::Reverse;
use std::time::Duration;

use minimq_protocol::message::split_records;
use minimq_store::{Blocking, GetRequest, QueueOffset};
use tokio::time::Instant;

use super::Measurement;
use crate::consume::positions::Backlog;
use crate::selector::{PullFilter, PullMatcher};
use crate::services::Broker;

/// Time budget of `fill_oldest_message_ages`. The largest lags are read first, so the ages of smaller lags may stay
/// unknown.
const TIMEOUT: Duration = Duration::from_millis(800);
/// Maximum number of lagging queues that are read in total. If there are more, each measurement gets an equal share,
/// and reads only its queues with the largest lag.
const MAX_QUEUES_READ: usize = 10_000;
/// How long one queue is searched for a message that matches the subscription.
const SCAN_TIMEOUT: Duration = Duration::from_millis(50);

/// Fills in `age_ms` of the measurements that have a lag.
pub(crate) fn fill_oldest_message_ages(broker: &Broker, measurements: &mut [Measurement<'_>]) {
    let deadline = Instant::now() + TIMEOUT;
    let mut lagging = Vec::from_iter(
        measurements
            .iter_mut()
            .filter(|measurement| measurement.messages > 0),
    );
    lagging.sort_by_key(|measurement| Reverse(measurement.messages));
    let total_queues: usize = lagging
        .iter()
        .map(|measurement| measurement.backlogs.len())
        .sum();
    let queues_per_measurement = MAX_QUEUES_READ.div_ceil(lagging.len().max(1));
    for measurement in lagging {
        if total_queues > MAX_QUEUES_READ {
            measurement
                .backlogs
                .sort_by_key(|backlog| Reverse(backlog.messages));
            measurement.backlogs.truncate(queues_per_measurement);
        }
        measurement.age_ms = age_ms(broker, measurement, deadline);
    }
}

/// The age of the oldest unconsumed message in any of the measurement's queues. `None` if it is unknown.
fn age_ms(broker: &Broker, measurement: &Measurement<'_>, deadline: Instant) -> Option<i64> {
    let ages = Vec::from_iter(measurement.backlogs.iter().map(|backlog| {
        let offset = (Instant::now() < deadline)
            .then(|| first_matching_offset(broker, measurement, backlog))?;
        if offset >= backlog.end {
            return Some(0);
        }
        let stored_ms = store_time(broker, &measurement.topic, backlog.queue_id, offset)?;
        // At least 1, since 0 is reserved for "no message".
        Some(broker.clock.now_ms().saturating_sub(stored_ms).max(1))
    }));
    // An age of 0 means that the group has consumed everything, which is certain only if every queue could be read.
    let oldest = ages.iter().flatten().copied().max();
    oldest.filter(|age| *age > 0 || !ages.contains(&None))
}

/// The offset of the first unconsumed message, apart from those that the group's filters are known to drop.
fn first_matching_offset(broker: &Broker, measurement: &Measurement<'_>, backlog: &Backlog) -> i64 {
    let (topic, queue_id) = (measurement.topic.as_str(), backlog.queue_id);
    // Skips the messages that the group's filters have dropped in earlier pulls.
    let skip_dropped = |offset| {
        broker
            .stats
            .skip_dropped(measurement.group, topic, queue_id, offset)
    };
    let mut offset = skip_dropped(backlog.oldest);
    let Some(filter @ (PullFilter::Tags(_) | PullFilter::Sql(_))) = measurement.filter.as_deref()
    else {
        return offset;
    };
    // Scan only the offsets that are on the local disk, not those in the archive.
    let local_offsets = broker
        .store
        .reader()
        .tiered_queue(topic, queue_id)
        .local()
        .start..backlog.end;
    let deadline = Instant::now() + SCAN_TIMEOUT;
    while local_offsets.contains(&offset) && Instant::now() < deadline {
        let request = GetRequest {
            topic,
            queue_id,
            offset: QueueOffset(offset),
            max_count: 1,
            // The first message is returned even if it is larger.
            max_bytes: 1,
        };
        let mut records = Vec::new();
        let read = PullMatcher::new(filter).read_until(
            deadline,
            &broker.store,
            &request,
            Blocking::Allowed,
            &mut records,
        );
        if let Some(first_match) = records.into_iter().flat_map(split_records).next() {
            return first_match.map_or(offset, |message| message.queue_offset());
        }
        match read.map(|result| result.next_begin_offset.get()) {
            Ok(next) if next > offset => offset = skip_dropped(next),
            _ => break,
        }
    }
    offset
}

/// Tries the record's header in the local log first, which is cheaper than loading the whole record. Falls back to a
/// lookup that also covers the archive.
fn store_time(broker: &Broker, topic: &str, queue_id: i32, offset: i64) -> Option<i64> {
    let store = &broker.store;
    let queue = store.queues().get(topic, queue_id);
    queue
        .and_then(|queue| queue.entry(offset).ok()?)
        .filter(|entry| !entry.is_filler())
        .and_then(|entry| store.store_time_at(entry.physical_offset))
        .or_else(|| {
            broker
                .archive_reads
                .estimated_store_time(store, topic, queue_id, offset)
        })
}
