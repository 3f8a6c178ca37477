//! One topic's window: a ring buffer of entries in log order, plus a chained hash table that finds them by hash.
//!
//! Entries have sequence numbers. A bucket holds the number of its newest entry, and each entry holds the number of the
//! previous entry in its bucket. A chain ends at a number that has left the ring, so evicting an entry does not touch
//! the table.

use std::collections::VecDeque;

use super::Rule;

/// A window's capacity is counted in *slots*, each of one entry and one bucket.
pub(super) const SLOT_BYTES: usize = size_of::<Entry>() + size_of::<u32>();

#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    hash: u64,
    log_offset: i64,
    /// The record's store time, rounded up to seconds.
    stored_s: u32,
    previous: u32,
}

impl Entry {
    pub(super) fn new(hash: u64, log_offset: i64, stored_ms: i64) -> Self {
        Self {
            hash,
            log_offset,
            stored_s: u32::try_from(stored_ms / 1000 + 1).unwrap_or(u32::MAX),
            previous: 0,
        }
    }

    pub(super) fn stored_ms(&self) -> i64 {
        i64::from(self.stored_s) * 1000
    }
}

#[derive(Debug, Default)]
pub(super) struct Window {
    pub(super) rule: Rule,
    pub(super) duplicates: u64,
    entries: VecDeque<Entry>,
    /// The sequence number of the oldest entry. Sequence numbers wrap around.
    first_sequence: u32,
    /// The sequence number of the newest entry in each bucket. The length is the window's capacity: zero or a power of
    /// two.
    buckets: Vec<u32>,
    /// Every message that was stored after this time has an entry.
    complete_since_ms: i64,
    is_loaded: bool,
}

impl Window {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn capacity(&self) -> usize {
        self.buckets.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() >= self.capacity()
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.is_loaded
    }

    /// How far back from now every message has an entry, at most the rule's window.
    pub(super) fn covered_ms(&self, now_ms: i64) -> i64 {
        if self.is_loaded {
            (now_ms - self.complete_since_ms)
                .min(self.rule.window_ms())
                .max(0)
        } else {
            0
        }
    }

    fn bucket_of(&self, hash: u64) -> usize {
        hash as usize & self.capacity().saturating_sub(1)
    }

    /// The index in the ring at which the chain for a hash begins.
    pub(super) fn head(&self, hash: u64) -> Option<usize> {
        self.index_of(*self.buckets.get(self.bucket_of(hash))?, self.len())
    }

    /// Converts a sequence number to a ring index, which must be less than `below`. A stale number can look valid after
    /// a wraparound, but chains still terminate, because their indexes strictly decrease.
    fn index_of(&self, sequence: u32, below: usize) -> Option<usize> {
        Some(sequence.wrapping_sub(self.first_sequence) as usize).filter(|index| *index < below)
    }

    /// Loads the entry that is `depth` links down the chain for `hash` into the CPU cache.
    pub(super) fn prefetch_entry(&self, hash: u64, depth: usize) {
        let mut index = self.head(hash);
        for _ in 0..depth {
            index = index.and_then(|index| self.index_of(self.entries[index].previous, index));
        }
        // Load the whole entry, since it may lie in two cache lines.
        std::hint::black_box(index.map(|index| self.entries[index]));
    }

    /// The log offsets of the messages with this hash, the newest first.
    pub(super) fn find(&self, hash: u64) -> impl Iterator<Item = i64> {
        std::iter::successors(self.head(hash), |index| {
            self.index_of(self.entries[*index].previous, *index)
        })
        .map(|index| &self.entries[index])
        .filter(move |entry| entry.hash == hash)
        .map(|entry| entry.log_offset)
    }

    pub(super) fn push_newest(&mut self, entry: Entry) {
        if self.capacity() == 0 {
            return self.mark_incomplete_until(entry.stored_ms());
        }
        if self.is_full() {
            self.evict_oldest();
        }
        self.entries.push_back(entry);
        self.link(self.len() - 1);
    }

    /// Adds an older entry during loading. Returns whether there was room. Lookups find the entry only after
    /// [`Window::finish_loading`].
    pub(super) fn push_oldest(&mut self, entry: Entry) -> bool {
        if self.is_full() {
            self.mark_incomplete_until(entry.stored_ms());
            return false;
        }
        self.entries.push_front(entry);
        true
    }

    pub(super) fn finish_loading(&mut self) {
        // Restore log order if needed. Loading alternates between the topic's own queues and the system queues that
        // hold its waiting messages.
        if !self
            .entries
            .iter()
            .is_sorted_by_key(|entry| entry.log_offset)
        {
            self.entries
                .make_contiguous()
                .sort_by_key(|entry| entry.log_offset);
        }
        // Resizing rebuilds the hash chains, which `push_oldest` does not maintain.
        self.resize(self.capacity());
        self.is_loaded = true;
    }

    /// Records that messages stored up to `time_ms` may have no entry.
    pub(super) fn mark_incomplete_until(&mut self, time_ms: i64) {
        self.complete_since_ms = self.complete_since_ms.max(time_ms);
    }

    /// Forgets the messages that are too old, or whose records are deleted.
    pub(super) fn expire(&mut self, now_ms: i64, log_start: i64) {
        let oldest_ms = now_ms - self.rule.window_ms();
        while self
            .entries
            .front()
            .is_some_and(|entry| entry.stored_ms() <= oldest_ms || entry.log_offset < log_start)
        {
            self.evict_oldest();
        }
    }

    /// Keeps the newest entries that fit, and rebuilds the hash table.
    pub(super) fn resize(&mut self, capacity: usize) {
        while self.len() > capacity {
            self.evict_oldest();
        }
        self.entries.shrink_to(capacity);
        self.entries.reserve_exact(capacity - self.len());
        // The sequence number just before the oldest entry's is outside the ring, and so marks an empty bucket.
        self.buckets = vec![self.first_sequence.wrapping_sub(1); capacity];
        for index in 0..self.len() {
            self.link(index);
        }
    }

    fn link(&mut self, index: usize) {
        let bucket = self.bucket_of(self.entries[index].hash);
        let sequence = self.first_sequence.wrapping_add(index as u32);
        self.entries[index].previous = std::mem::replace(&mut self.buckets[bucket], sequence);
    }

    fn evict_oldest(&mut self) {
        if let Some(oldest) = self.entries.pop_front() {
            self.first_sequence = self.first_sequence.wrapping_add(1);
            self.mark_incomplete_until(oldest.stored_ms());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_finds_what_a_list_would_while_it_is_resized_and_its_numbers_wrap() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut window = Window {
            first_sequence: u32::MAX - 500,
            ..Window::default()
        };
        let mut list = Vec::new();
        for log_offset in 0..3000 {
            if log_offset % 100 == 50 {
                window.resize(1 << rng.u8(..7));
            }
            let hash = rng.u64(..100);
            window.push_newest(Entry::new(hash, log_offset, 0));
            list.insert(0, (hash, log_offset));
            list.truncate(window.capacity());
            let wanted = rng.u64(..100);
            let listed = list.iter().filter(|(hash, _)| *hash == wanted);
            assert!(
                window
                    .find(wanted)
                    .eq(listed.map(|(_, log_offset)| *log_offset)),
                "at {log_offset}"
            );
        }
    }
}
