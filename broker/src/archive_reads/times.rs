//! Store times for metrics and statistics. They are asked for often and for many queues, and are needed most during an outage.

use std::time::Duration;

use minimq_store::internal::{Archive, Seam};
use minimq_store::{Store, StoreError};

use crate::base::boot_time;

use super::ArchiveReads;

/// Statistics may wait this long for the archive in each [`PERIOD`]. Tools give up after 3 s.
const ALLOWED: Duration = Duration::from_secs(1);
const PERIOD: Duration = Duration::from_secs(5);

/// How long statistics have waited in the present period.
#[derive(Debug, Default)]
pub(super) struct Allowance {
    begun: Duration,
    spent: Duration,
}

impl Allowance {
    fn left(&mut self, now: Duration) -> Duration {
        if now >= self.begun + PERIOD {
            self.begun = now;
            self.spent = Duration::ZERO;
        }
        ALLOWED.saturating_sub(self.spent)
    }
}

impl ArchiveReads {
    /// When a message was stored. For an archived one this is an estimate, which costs no request.
    pub(crate) fn time_for_metrics(
        &self,
        store: &Store,
        topic: &str,
        queue_id: i32,
        offset: i64,
    ) -> Option<i64> {
        let local = Seam::of(store, topic, queue_id).local_time(offset).ok()?;
        local.or_else(|| self.estimate(topic, queue_id, offset))
    }

    /// When a message was stored. For an archived one this is an estimate if the archive does not answer soon.
    pub(crate) fn time_for_tools(
        &self,
        store: &Store,
        topic: &str,
        queue_id: i32,
        offset: i64,
    ) -> Result<Option<i64>, StoreError> {
        if let Some(local) = Seam::of(store, topic, queue_id).local_time(offset)? {
            return Ok(Some(local));
        }
        let estimate = self.estimate(topic, queue_id, offset);
        let begun = boot_time();
        let left = self.statistics.lock().left(begun);
        if estimate.is_none() || left.is_zero() {
            return Ok(estimate);
        }
        let record = self.wait(left, self.record_in_queue(topic, queue_id, offset));
        self.statistics.lock().spent += boot_time().saturating_sub(begun);
        Ok(record
            .ok()
            .flatten()
            .map(|record| record.stored_ms)
            .or(estimate))
    }

    /// Assumes that a queue's messages are spread evenly over the segments, and over the time of each.
    fn estimate(&self, topic: &str, queue_id: i32, offset: i64) -> Option<i64> {
        if !self.offsets(topic, queue_id).contains(&offset) {
            return None;
        }
        self.archived.look(topic, |entry| {
            let offsets = entry.queues.get(&queue_id)?;
            let share =
                (offset - offsets.start) as f64 / (offsets.end - 1 - offsets.start).max(1) as f64;
            let position = share * entry.segments.len() as f64;
            let number = (position as usize).min(entry.segments.len().checked_sub(1)?);
            // A segment without records has no time.
            let segment = entry.segments[number..]
                .iter()
                .find(|segment| segment.last_ms > 0)?;
            let within = (position - number as f64) * (segment.last_ms - segment.first_ms) as f64;
            Some(segment.first_ms + within as i64)
        })?
    }
}
