//! Detects thrashing of the block cache: blocks are evicted while consumers are still reading them, so each pull
//! downloads its block again.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use super::cache::Key;

/// This many repeated downloads within a [`PERIOD`] count as thrashing, which is then reported for one more period.
const MIN_REPEATED_DOWNLOADS: usize = 32;
const PERIOD: Duration = Duration::from_secs(60);
const MAX_TRACKED_BLOCKS: usize = 16_384;

#[derive(Default)]
pub(super) struct ThrashingDetector {
    period_start: Option<Instant>,
    /// The queue offset of the last cache miss in each block.
    last_miss_offsets: HashMap<Key, i64>,
    repeated_downloads: usize,
    detected_at: Option<Instant>,
}

impl ThrashingDetector {
    pub(super) fn record_miss(&mut self, block: Key, offset: i64) {
        let now = Instant::now();
        if self.period_start.is_none_or(|start| now - start >= PERIOD)
            || self.last_miss_offsets.len() >= MAX_TRACKED_BLOCKS
        {
            self.period_start = Some(now);
            self.last_miss_offsets.clear();
            self.repeated_downloads = 0;
        }
        // A second miss at a later offset of the same block means that the block was evicted while being read. A miss
        // at the same or an earlier offset does not count: it may be a retry after a failure, or another read from the
        // start.
        if self
            .last_miss_offsets
            .insert(block, offset)
            .is_some_and(|previous_offset| previous_offset < offset)
        {
            self.repeated_downloads += 1;
            if self.repeated_downloads >= MIN_REPEATED_DOWNLOADS {
                self.detected_at = Some(now);
            }
        }
    }

    /// Call this when blocks begin to spill. Each evicted block must be downloaded once more to get into the spill
    /// file, and that download should not count as thrashing.
    pub(super) fn forget_misses(&mut self) {
        self.last_miss_offsets.clear();
    }

    pub(super) fn was_detected_recently(&self) -> bool {
        self.detected_at.is_some_and(|time| time.elapsed() < PERIOD)
    }
}
