//! A small direct-mapped cache of the blocks that were last read from commit-log files.
//!
//! The records of all queues are interleaved in the log. Consumers that read old messages of different queues therefore
//! need the same blocks at about the same time, and the cache lets them share one read.
//!
//! `sendfile` is no alternative, because a queue's records are seldom adjacent. One system call per record takes 2.7
//! times as much CPU time as reading blocks.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::pool::BUFFER_LEN;

/// Each block is read together with this many bytes of the next, so that a record that crosses the boundary usually
/// needs no second read.
const OVERLAP: usize = 4096;

/// Blocks start at multiples of this.
pub(super) const BLOCK_LEN: i64 = (BUFFER_LEN - OVERLAP) as i64;

/// Number of cached blocks (17 MiB in all). Consumers of 8 queues that read at full speed seldom drift further apart
/// than that. Halving the cache doubles their reads.
const CACHED_BLOCKS: usize = 256;

/// A contiguous piece of the log in memory, starting at log offset `at`.
#[derive(Clone, Debug, Default)]
pub(super) struct Span {
    pub(super) at: i64,
    pub(super) bytes: Bytes,
}

impl Span {
    pub(super) fn get(&self, at: i64, len: usize) -> Option<Bytes> {
        self.range(at, len).map(|range| self.bytes.slice(range))
    }

    pub(super) fn contains(&self, at: i64, len: usize) -> bool {
        self.range(at, len).is_some()
    }

    fn range(&self, at: i64, len: usize) -> Option<Range<usize>> {
        let from = usize::try_from(at - self.at).ok()?;
        let to = from.checked_add(len)?;
        (to <= self.bytes.len()).then_some(from..to)
    }
}

/// Needs invalidation only when a damaged range is repaired, because nothing else changes written log bytes while the
/// store is open.
#[derive(Debug)]
pub(super) struct BlockCache {
    slots: Box<[Mutex<Span>]>,
    has_recent_insert: AtomicBool,
}

impl Default for BlockCache {
    fn default() -> Self {
        Self {
            slots: (0..CACHED_BLOCKS).map(|_| Mutex::default()).collect(),
            has_recent_insert: AtomicBool::new(false),
        }
    }
}

impl BlockCache {
    fn slot(&self, at: i64) -> Option<&Mutex<Span>> {
        let number = usize::try_from(at / BLOCK_LEN).ok()?;
        self.slots.get(number % CACHED_BLOCKS)
    }

    pub(super) fn find(&self, at: i64, len: usize) -> Option<Span> {
        let block = self.slot(at)?.lock();
        block.contains(at, len).then(|| block.clone())
    }

    pub(super) fn insert(&self, block: &Span) {
        if let Some(slot) = self.slot(block.at) {
            *slot.lock() = block.clone();
            self.has_recent_insert.store(true, Ordering::Relaxed);
        }
    }

    /// Frees all blocks if none was inserted since the last call. Returns whether it did.
    pub(super) fn clear_if_idle(&self) -> bool {
        let is_idle = !self.has_recent_insert.swap(false, Ordering::Relaxed);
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
        // Each byte of a block is the block's number.
        let found = |at, len| {
            let span = blocks.find(at, len)?;
            Some(span.get(at, len).unwrap()[0])
        };
        assert_eq!(found(BLOCK_LEN, 10), Some(1));
        assert_eq!(found(3 * BLOCK_LEN - 10, OVERLAP + 10), Some(2));
        assert_eq!(
            found(3 * BLOCK_LEN - 10, OVERLAP + 11),
            None,
            "the range ends one byte beyond the overlap"
        );
        let block_in_same_slot = 1 + CACHED_BLOCKS as i64;
        assert_eq!(found(block_in_same_slot * BLOCK_LEN, 10), None);
        blocks.insert(&block(block_in_same_slot));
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
