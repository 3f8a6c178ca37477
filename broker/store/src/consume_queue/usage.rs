//! Estimates how many bytes a consume queue's records take in the commit log, as their number times their mean size.
//!
//! The queue offsets `min_offset()..max_offset()` are readable. Those in `stored_min()..min_offset()` are purged or
//! expired, but still stored.

use std::ops::Range;

use super::entry::{QueueEntry, entries};
use super::queue::ConsumeQueue;
use super::{Blocking, ReadError};

/// A sample consists of this many evenly spaced runs of entries.
const SAMPLE_RUNS: i64 = 16;
/// About one disk page of consecutive entries.
const ENTRIES_PER_RUN: i64 = 200;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RecordSizes {
    count: i64,
    bytes: i64,
    last_size: i32,
}

impl RecordSizes {
    /// Ignores an entry that refers to no record.
    pub(super) fn add(&mut self, entry: &QueueEntry) {
        if entry.physical_end().is_some() {
            self.count += 1;
            self.bytes += i64::from(entry.size);
            self.last_size = entry.size;
        }
    }

    fn estimate_bytes(self, offsets: Range<i64>) -> i64 {
        let mean = self.bytes as f64 / self.count.max(1) as f64;
        (mean * (offsets.end - offsets.start).max(0) as f64).round() as i64
    }
}

#[derive(Debug, Clone, Copy)]
pub struct QueueUsage {
    /// Bytes of the readable messages.
    pub bytes: i64,
    /// Bytes of the messages that are purged or expired, but still in the log.
    pub purged_bytes: i64,
    /// Whether `bytes` is the exact sum, so that `refine` would not improve it.
    pub is_exact: bool,
    /// The log offset of the newest record. It may be wrong after the log was truncated.
    pub newest_at: i64,
}

impl QueueUsage {
    /// Estimates the usage from the record sizes that the queue has summed in memory. Reads no file.
    #[must_use]
    pub fn from_memory(queue: &ConsumeQueue) -> Self {
        let writer = queue.writer.lock();
        let (min, max) = (queue.min_offset(), queue.max_offset());
        Self {
            bytes: writer.sizes.estimate_bytes(min..max),
            purged_bytes: writer.sizes.estimate_bytes(queue.stored_min()..min),
            is_exact: min == 0 && writer.sizes.count == max,
            newest_at: writer.physical_end - i64::from(writer.sizes.last_size),
        }
    }

    /// Improves the estimates with record sizes sampled from the queue's files.
    pub fn refine(&mut self, queue: &ConsumeQueue) -> Result<(), ReadError> {
        let min = queue.min_offset();
        self.bytes = sampled_bytes(queue, min..queue.max_offset())?;
        self.purged_bytes = sampled_bytes(queue, queue.stored_min()..min)?;
        Ok(())
    }
}

fn sampled_bytes(queue: &ConsumeQueue, offsets: Range<i64>) -> Result<i64, ReadError> {
    let step = ((offsets.end - offsets.start) / SAMPLE_RUNS).max(ENTRIES_PER_RUN);
    let (mut sizes, mut run_bytes) = (RecordSizes::default(), Vec::new());
    for from in offsets.clone().step_by(step as usize) {
        let count = ENTRIES_PER_RUN.min(offsets.end - from) as usize;
        queue.read(from, count, &mut run_bytes, Blocking::Allowed)?;
        entries(&run_bytes).for_each(|entry| sizes.add(&entry));
    }
    Ok(sizes.estimate_bytes(offsets))
}
