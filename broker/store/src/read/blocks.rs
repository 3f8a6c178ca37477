//! A small direct-mapped cache of the blocks that were last read from commit-log files.
//!
//! The records of several queues are mixed in the log. Consumers that read old messages of these queues therefore need the
//! same blocks soon after each other, and each block is only read once.
//!
//! The broker reads blocks instead of using `sendfile`, because the records of a queue are seldom adjacent. One call
//! for each record takes 2.7 times the processor time.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::pool::BUFFER_LEN;

/// A block is read with this much of the next one, so that the record on their border needs no read of its own.
const OVERLAP: usize = 4096;

/// Blocks start at multiples of this.
pub(super) const BLOCK_LEN: i64 = (BUFFER_LEN - OVERLAP) as i64;

/// Number of blocks that are kept: 17 MiB. Consumers of 8 queues that read as fast as they can are seldom further apart.
/// With half as many, twice as many blocks are read.
const CACHED_BLOCKS: usize = 256;

/// Bytes of the log in memory, starting at log offset `at`.
#[derive(Clone, Debug, Default)]
pub(super) struct Span {
    pub(super) at: i64,
    pub(super) bytes: Bytes,
}

impl Span {
    /// Returns `len` bytes at `at`, if the span contains all of them.
    pub(super) fn get(&self, at: i64, len: usize) -> Option<Bytes> {
        self.range(at, len).map(|range| self.bytes.slice(range))
    }

    /// Whether the span contains all `len` bytes at `at`.
    pub(super) fn contains(&self, at: i64, len: usize) -> bool {
        self.range(at, len).is_some()
    }

    fn range(&self, at: i64, len: usize) -> Option<Range<usize>> {
        let from = usize::try_from(at - self.at).ok()?;
        let to = from.checked_add(len)?;
        (to <= self.bytes.len()).then_some(from..to)
    }
}

/// The block cache. Only a repair has to invalidate it: nothing else changes the log's bytes while the store is open.
#[derive(Debug)]
pub(super) struct BlockCache {
    /// Indexed by block number modulo `CACHED_BLOCKS`.
    slots: Box<[Mutex<Span>]>,
    used: AtomicBool,
}

impl Default for BlockCache {
    fn default() -> Self {
        Self {
            slots: (0..CACHED_BLOCKS).map(|_| Mutex::default()).collect(),
            used: AtomicBool::new(false),
        }
    }
}

impl BlockCache {
    fn slot(&self, at: i64) -> Option<&Mutex<Span>> {
        let number = usize::try_from(at / BLOCK_LEN).ok()?;
        self.slots.get(number % CACHED_BLOCKS)
    }

    /// The block with the `len` bytes at `at`.
    pub(super) fn find(&self, at: i64, len: usize) -> Option<Span> {
        let block = self.slot(at)?.lock();
        block.contains(at, len).then(|| block.clone())
    }

    pub(super) fn insert(&self, block: &Span) {
        if let Some(slot) = self.slot(block.at) {
            *slot.lock() = block.clone();
            self.used.store(true, Ordering::Relaxed);
        }
    }

    /// Frees all blocks if none was inserted since the last call. Returns whether it did.
    pub(super) fn clear_if_idle(&self) -> bool {
        let is_idle = !self.used.swap(false, Ordering::Relaxed);
        if is_idle {
            self.clear();
        }
        is_idle
    }

    pub(super) fn clear(&self) {
        for slot in &self.slots {
            *slot.lock() = Span::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(number: i64) -> Span {
        Span {
            at: number * BLOCK_LEN,
            bytes: Bytes::from(vec![number as u8; BUFFER_LEN]),
        }
    }

    #[test]
    fn a_block_is_found_until_another_takes_its_place() {
        let blocks = BlockCache::default();
        assert!(blocks.find(0, 1).is_none());
        blocks.insert(&block(1));
        blocks.insert(&block(2));
        let found = |at, len| {
            let span = blocks.find(at, len)?;
            Some(span.get(at, len).unwrap()[0])
        };
        assert_eq!(found(BLOCK_LEN, 10), Some(1));
        assert_eq!(found(3 * BLOCK_LEN - 10, OVERLAP + 10), Some(2));
        assert_eq!(
            found(3 * BLOCK_LEN - 10, OVERLAP + 11),
            None,
            "only a part is there"
        );
        let later = 1 + CACHED_BLOCKS as i64;
        assert_eq!(found(later * BLOCK_LEN, 10), None);
        blocks.insert(&block(later));
        assert_eq!(found(BLOCK_LEN, 10), None);
    }

    #[test]
    fn blocks_are_freed_when_none_was_read_for_a_while() {
        let blocks = BlockCache::default();
        blocks.insert(&block(1));
        assert!(!blocks.clear_if_idle());
        assert!(blocks.find(BLOCK_LEN, 1).is_some());
        assert!(blocks.clear_if_idle());
        assert!(blocks.find(BLOCK_LEN, 1).is_none());
    }
}
