//! Looks up the store time of a message for metrics and admin statistics. These lookups are frequent and must keep
//! working when the archive is down, so they wait for it briefly or not at all, and otherwise estimate the time.

use std::time::Duration;

use minimq_store::read::archived::Archive;
use minimq_store::{Store, StoreError};

use super::ArchiveReads;
use crate::base::boot_time;

/// Total time that statistics may wait for the archive in each [`PERIOD`]. Admin tools time out after 3 s.
const MAX_WAIT_PER_PERIOD: Duration = Duration::from_secs(1);
const PERIOD: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct WaitBudget {
    period_start: Duration,
    spent: Duration,
}

impl WaitBudget {
    fn remaining(&mut self, now: Duration) -> Duration {
        if now >= self.period_start + PERIOD {
            self.period_start = now;
            self.spent = Duration::ZERO;
        }
        MAX_WAIT_PER_PERIOD.saturating_sub(self.spent)
    }
}

impl ArchiveReads {
    /// A message's store time. For an archived message this is an estimate, which needs no request to the archive.
    pub(crate) fn estimated_store_time(
        &self,
        store: &Store,
        topic: &str,
        queue_id: i32,
        offset: i64,
    ) -> Option<i64> {
        let local = store
            .reader()
            .tiered_queue(topic, queue_id)
            .local_time(offset)
            .ok()?;
        local.or_else(|| self.estimate(topic, queue_id, offset))
    }

    /// A message's store time. An archived message is read if the `WaitBudget` allows; otherwise its time is estimated.
    pub(crate) fn store_time_or_estimate(
        &self,
        store: &Store,
        topic: &str,
        queue_id: i32,
        offset: i64,
    ) -> Result<Option<i64>, StoreError> {
        if let Some(local) = store
            .reader()
            .tiered_queue(topic, queue_id)
            .local_time(offset)?
        {
            return Ok(Some(local));
        }
        let estimate = self.estimate(topic, queue_id, offset);
        let started = boot_time();
        let remaining = self.stats_wait_budget.lock().remaining(started);
        if estimate.is_none() || remaining.is_zero() {
            return Ok(estimate);
        }
        let record = self.block_on_read(remaining, self.record_in_queue(topic, queue_id, offset));
        self.stats_wait_budget.lock().spent += boot_time().saturating_sub(started);
        Ok(record
            .ok()
            .flatten()
            .map(|record| record.stored_ms)
            .or(estimate))
    }

    /// Estimates an archived message's store time by interpolation, assuming that a queue's messages are spread evenly
    /// over the segments and over each segment's time range.
    fn estimate(&self, topic: &str, queue_id: i32, offset: i64) -> Option<i64> {
        if !self.offsets(topic, queue_id).contains(&offset) {
            return None;
        }
        self.archived.with_entry(topic, |entry| {
            let offsets = entry.queues.get(&queue_id)?;
            let fraction =
                (offset - offsets.start) as f64 / (offsets.end - 1 - offsets.start).max(1) as f64;
            let position_in_segments = fraction * entry.segments.len() as f64;
            let segment_index =
                (position_in_segments as usize).min(entry.segments.len().checked_sub(1)?);
            // Skip segments without records, whose `last_ms` is 0.
            let segment = entry.segments[segment_index..]
                .iter()
                .find(|segment| segment.last_ms > 0)?;
            let ms_into_segment = (position_in_segments - segment_index as f64)
                * (segment.last_ms - segment.first_ms) as f64;
            Some(segment.first_ms + ms_into_segment as i64)
        })?
    }
}
