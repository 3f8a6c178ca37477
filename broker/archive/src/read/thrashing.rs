//! Notices when the cache drops blocks that consumers are in the middle of. Each pull then downloads its block again.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

use super::cache::Key;

/// So many repeated downloads within a [`PERIOD`] are reported, for as long again.
const MIN_REPEATS: usize = 32;
const PERIOD: Duration = Duration::from_secs(60);
const MAX_BLOCKS: usize = 16_384;

#[derive(Default)]
pub(super) struct Thrashing {
    period_start: Option<Instant>,
    /// The offset at which each block was last missed.
    misses: HashMap<Key, i64>,
    repeats: usize,
    noticed: Option<Instant>,
}

impl Thrashing {
    /// A consumer at this offset has to wait for its block.
    pub(super) fn record_miss(&mut self, block: Key, offset: i64) {
        let now = Instant::now();
        if self.period_start.is_none_or(|start| now - start >= PERIOD)
            || self.misses.len() >= MAX_BLOCKS
        {
            self.period_start = Some(now);
            self.misses.clear();
            self.repeats = 0;
        }
        // A retry after a failure, or a second replay, does not miss further on in the block.
        if self
            .misses
            .insert(block, offset)
            .is_some_and(|before| before < offset)
        {
            self.repeats += 1;
            if self.repeats >= MIN_REPEATS {
                self.noticed = Some(now);
            }
        }
    }

    /// The earlier misses will not repeat for long, because the blocks now go to the disk.
    pub(super) fn forget_misses(&mut self) {
        self.misses.clear();
    }

    pub(super) fn is_recent(&self) -> bool {
        self.noticed.is_some_and(|time| time.elapsed() < PERIOD)
    }
}
