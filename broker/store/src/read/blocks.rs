//! Parts of the log in memory, and the blocks that were read from its files last.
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
const KEPT: usize = 256;

/// A part of the log.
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

/// The blocks that were read last. While the store is open, only a repair changes what the log has at an offset.
#[derive(Debug)]
pub(super) struct RecentBlocks {
    /// A block replaces the one that is [`KEPT`] blocks before it.
    places: Box<[Mutex<Span>]>,
    used: AtomicBool,
}

impl Default for RecentBlocks {
    fn default() -> Self {
        Self {
            places: (0..KEPT).map(|_| Mutex::default()).collect(),
            used: AtomicBool::new(false),
        }
    }
}

impl RecentBlocks {
    fn place(&self, at: i64) -> Option<&Mutex<Span>> {
        let number = usize::try_from(at / BLOCK_LEN).ok()?;
        self.places.get(number % KEPT)
    }

    /// The block with the `len` bytes at `at`.
    pub(super) fn find(&self, at: i64, len: usize) -> Option<Span> {
        let block = self.place(at)?.lock();
        block.contains(at, len).then(|| block.clone())
    }

    pub(super) fn keep(&self, block: &Span) {
        if let Some(place) = self.place(block.at) {
            *place.lock() = block.clone();
            self.used.store(true, Ordering::Relaxed);
        }
    }

    /// Frees all blocks if none was read since the last call. Returns whether it did.
    pub(super) fn rest(&self) -> bool {
        let is_idle = !self.used.swap(false, Ordering::Relaxed);
        if is_idle {
            self.clear();
        }
        is_idle
    }

    pub(super) fn clear(&self) {
        for place in &self.places {
            *place.lock() = Span::default();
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
        let blocks = RecentBlocks::default();
        assert!(blocks.find(0, 1).is_none());
        blocks.keep(&block(1));
        blocks.keep(&block(2));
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
        let later = 1 + KEPT as i64;
        assert_eq!(found(later * BLOCK_LEN, 10), None);
        blocks.keep(&block(later));
        assert_eq!(found(BLOCK_LEN, 10), None);
    }

    #[test]
    fn blocks_are_freed_when_none_was_read_for_a_while() {
        let blocks = RecentBlocks::default();
        blocks.keep(&block(1));
        assert!(!blocks.rest());
        assert!(blocks.find(BLOCK_LEN, 1).is_some());
        assert!(blocks.rest());
        assert!(blocks.find(BLOCK_LEN, 1).is_none());
    }
}
