//! Merges consume queues from their ends. So loading a window reads only the records of its topic, however much else the log has,
//! and can stop when the memory is full.

use std::collections::BinaryHeap;
use std::sync::Arc;

use bytes::Bytes;
use minimq_store::consume_queue::ConsumeQueue;
use minimq_store::internal::sound_records;
use minimq_store::{PhysicalOffset, Store, StoreError};

/// Entries that are read from a queue at once.
const ENTRIES_AT_ONCE: i64 = 128;
/// The limits of a chunk.
const CHUNK_RECORDS: usize = 1024;
const CHUNK_BYTES: usize = 4 << 20;

/// Where a record is, in the log and in its queue.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    at: PhysicalOffset,
    len: usize,
    offset: i64,
}

/// The records of some queues, against the order of the log.
pub(super) struct NewestFirst {
    cursors: Vec<Cursor>,
    /// The next place of each queue, with the queue's index.
    heads: BinaryHeap<(Place, usize)>,
}

struct Cursor {
    queue: Arc<ConsumeQueue>,
    /// The entries from this queue offset on have been read.
    read_from: i64,
    /// Those that are not used yet, the newest last.
    places: Vec<Place>,
    is_closed: bool,
}

impl Cursor {
    fn next(&mut self, store: &Store) -> Result<Option<Place>, StoreError> {
        while self.places.is_empty() && self.read_from > self.queue.min_offset() {
            let end = self.read_from;
            self.read_from = self.queue.min_offset().max(end - ENTRIES_AT_ONCE);
            let entries = store.reader().entries(&self.queue, self.read_from..end)?;
            let of_messages = (self.read_from..)
                .zip(entries)
                .filter(|(_, entry)| !entry.is_filler());
            self.places.extend(of_messages.map(|(offset, entry)| Place {
                at: PhysicalOffset(entry.physical_offset),
                len: entry.size as usize,
                offset,
            }));
        }
        Ok(self.places.pop())
    }
}

impl NewestFirst {
    pub(super) fn new(
        store: &Store,
        queues: impl Iterator<Item = Arc<ConsumeQueue>>,
    ) -> Result<Self, StoreError> {
        let mut cursors = Vec::new();
        let mut heads = BinaryHeap::new();
        for (index, queue) in queues.enumerate() {
            let mut cursor = Cursor {
                read_from: queue.max_offset(),
                queue,
                places: Vec::new(),
                is_closed: false,
            };
            heads.extend(cursor.next(store)?.map(|place| (place, index)));
            cursors.push(cursor);
        }
        Ok(Self { cursors, heads })
    }

    /// The next sound records, each with the index of its queue.
    pub(super) fn next_chunk(&mut self, store: &Store) -> Result<Vec<(Bytes, usize)>, StoreError> {
        let chunk = self.next_places(store)?;
        // In the order of the log, neighbours take one read.
        let places: Vec<_> = chunk
            .iter()
            .rev()
            .map(|(place, _)| (place.at, place.len))
            .collect();
        let found = sound_records(store, &places)?.into_iter().rev();
        let records = found.zip(chunk).filter_map(|(found, (place, index))| {
            let record =
                store
                    .reader()
                    .checked_record(&self.cursors[index].queue, place.offset, found);
            // Sends wait for the window, so it does without a record that waits for its repair.
            Some((record.ok()??, index))
        });
        Ok(records.collect())
    }

    fn next_places(&mut self, store: &Store) -> Result<Vec<(Place, usize)>, StoreError> {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while chunk.len() < CHUNK_RECORDS
            && bytes < CHUNK_BYTES
            && let Some((place, index)) = self.heads.pop()
        {
            let cursor = &mut self.cursors[index];
            if !cursor.is_closed {
                bytes += place.len;
                chunk.push((place, index));
                self.heads
                    .extend(cursor.next(store)?.map(|place| (place, index)));
            }
        }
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
