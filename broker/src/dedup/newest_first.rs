//! A k-way merge that reads the records of several consume queues, so that loading a window need not scan the whole
//! commit log. It reads the newest first, so that the caller can stop when the window is full.

use std::collections::BinaryHeap;
use std::sync::Arc;

use bytes::Bytes;
use minimq_store::consume_queue::ConsumeQueue;
use minimq_store::{PhysicalOffset, Store, StoreError};

const ENTRIES_AT_ONCE: i64 = 128;
/// Chunks start small and double, because a window often ends at once, and older records may not be in memory.
const MIN_CHUNK_RECORDS: usize = 8;
const MAX_CHUNK_RECORDS: usize = 1024;
const MAX_CHUNK_BYTES: usize = 4 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct RecordLocation {
    log_offset: PhysicalOffset,
    len: usize,
    queue_offset: i64,
}

pub(super) struct NewestFirst {
    cursors: Vec<Cursor>,
    /// The next record of each queue, with the queue's index in `cursors`.
    heads: BinaryHeap<(RecordLocation, usize)>,
    chunk_records: usize,
}

struct Cursor {
    queue: Arc<ConsumeQueue>,
    /// The entries from this queue offset on have been read.
    read_from: i64,
    /// Entries that have been read but not returned yet, the newest last.
    locations: Vec<RecordLocation>,
    is_closed: bool,
}

impl Cursor {
    fn next(&mut self, store: &Store) -> Result<Option<RecordLocation>, StoreError> {
        while self.locations.is_empty() && self.read_from > self.queue.min_offset() {
            let end = self.read_from;
            self.read_from = self.queue.min_offset().max(end - ENTRIES_AT_ONCE);
            let entries = store.reader().entries(&self.queue, self.read_from..end)?;
            let message_entries = (self.read_from..)
                .zip(entries)
                .filter(|(_, entry)| !entry.is_filler());
            self.locations
                .extend(message_entries.map(|(queue_offset, entry)| RecordLocation {
                    log_offset: PhysicalOffset(entry.physical_offset),
                    len: entry.size as usize,
                    queue_offset,
                }));
        }
        Ok(self.locations.pop())
    }
}

impl NewestFirst {
    /// Reads the records below the log offset `end_offset`.
    pub(super) fn new(
        store: &Store,
        queues: impl Iterator<Item = Arc<ConsumeQueue>>,
        end_offset: i64,
    ) -> Result<Self, StoreError> {
        let mut cursors = Vec::new();
        let mut heads = BinaryHeap::new();
        for (index, queue) in queues.enumerate() {
            let mut cursor = Cursor {
                read_from: queue.queue_offset_at_log_offset(end_offset)?,
                queue,
                locations: Vec::new(),
                is_closed: false,
            };
            heads.extend(cursor.next(store)?.map(|location| (location, index)));
            cursors.push(cursor);
        }
        Ok(Self {
            cursors,
            heads,
            chunk_records: MIN_CHUNK_RECORDS,
        })
    }

    /// The next intact records, each with the index of its queue.
    pub(super) fn next_chunk(&mut self, store: &Store) -> Result<Vec<(Bytes, usize)>, StoreError> {
        let chunk = self.next_locations(store)?;
        // Read in ascending log order, so that adjacent records share one read.
        let locations: Vec<_> = chunk
            .iter()
            .rev()
            .map(|(location, _)| (location.log_offset, location.len))
            .collect();
        let found_records = store.reader().intact_records(&locations)?.into_iter().rev();
        let records = found_records
            .zip(chunk)
            .filter_map(|(found, (location, index))| {
                let record = store.reader().checked_record(
                    &self.cursors[index].queue,
                    location.queue_offset,
                    found,
                );
                // Skip a damaged record instead of waiting for its repair, because sends are blocked until the window
                // is loaded.
                Some((record.ok()??, index))
            });
        Ok(records.collect())
    }

    fn next_locations(
        &mut self,
        store: &Store,
    ) -> Result<Vec<(RecordLocation, usize)>, StoreError> {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while chunk.len() < self.chunk_records
            && bytes < MAX_CHUNK_BYTES
            && let Some((location, index)) = self.heads.pop()
        {
            let cursor = &mut self.cursors[index];
            if !cursor.is_closed {
                bytes += location.len;
                chunk.push((location, index));
                self.heads
                    .extend(cursor.next(store)?.map(|location| (location, index)));
            }
        }
        self.chunk_records = MAX_CHUNK_RECORDS.min(2 * self.chunk_records);
        Ok(chunk)
    }

    pub(super) fn is_at_end(&self) -> bool {
        self.heads.is_empty()
    }

    /// Leaves the rest of a queue out of later chunks.
    pub(super) fn close(&mut self, index: usize) {
        self.cursors[index].is_closed = true;
    }
}
