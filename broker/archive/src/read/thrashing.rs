//! Detects thrashing of the archive's block cache: blocks are evicted while consumers are still reading them, so each
//! pull downloads its block again.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use super::cache::Key;

/// This many repeated downloads within a [`PERIOD`] count as thrashing, which is then reported for one more period.
const MIN_REPEATS: usize = 32;
const PERIOD: Duration = Duration::from_secs(60);
const MAX_TRACKED_BLOCKS: usize = 16_384;

#[derive(Default)]
pub(super) struct Thrashing {
    period_start: Option<Instant>,
    /// The queue offset of the last cache miss in each block.
    misses: HashMap<Key, i64>,
    repeats: usize,
    detected_at: Option<Instant>,
}

impl Thrashing {
    /// Records a cache miss of a consumer that reads `block` at this queue offset.
    pub(super) fn record_miss(&mut self, block: Key, offset: i64) {
        let now = Instant::now();
        if self.period_start.is_none_or(|start| now - start >= PERIOD)
            || self.misses.len() >= MAX_TRACKED_BLOCKS
        {
            self.period_start = Some(now);
            self.misses.clear();
            self.repeats = 0;
        }
        // Only a miss further on in the same block counts. A retry after a failure, or a second replay, misses at the
        // same or an earlier offset.
        if self
            .misses
            .insert(block, offset)
            .is_some_and(|previous_offset| previous_offset < offset)
        {
            self.repeats += 1;
            if self.repeats >= MIN_REPEATS {
                self.detected_at = Some(now);
            }
        }
    }

    /// Discards the recorded misses. Called when blocks begin to spill to the local disk, which soon ends the repeats.
    pub(super) fn forget_misses(&mut self) {
        self.misses.clear();
    }

    pub(super) fn is_recent(&self) -> bool {
        self.detected_at.is_some_and(|time| time.elapsed() < PERIOD)
    }
}
