//! Merges consume queues from their ends. So loading a window reads only the records of its topic, however much else the log has,
//! and can stop when the memory is full.

use std::collections::BinaryHeap;
use std::sync::Arc;

use minimq_store::consume_queue::ConsumeQueue;
use minimq_store::consume_queue::entry::entries;
use minimq_store::{Blocking, PhysicalOffset, ReadError, StoreError};

/// Entries that are read from a queue at once.
const ENTRIES_AT_ONCE: i64 = 128;
/// The limits of a chunk.
const CHUNK_RECORDS: usize = 1024;
const CHUNK_BYTES: usize = 4 << 20;

/// The log offset and the length of a record.
type Place = (PhysicalOffset, usize);

/// The places of the records of some queues, against the order of the log.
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
    fn next(&mut self) -> Result<Option<Place>, StoreError> {
        let mut bytes = Vec::new();
        while self.places.is_empty() && self.read_from > self.queue.min_offset() {
            let end = self.read_from;
            self.read_from = self.queue.min_offset().max(end - ENTRIES_AT_ONCE);
            let mut next = self.read_from;
            // A read stops at the end of a file.
            while next < end {
                let read =
                    self.queue
                        .read(next, (end - next) as usize, &mut bytes, Blocking::Allowed);
                read.map_err(ReadError::into_store_error)?;
                next += entries(&bytes).count().max(1) as i64;
                let of_messages =
                    entries(&bytes).filter(|entry| entry.is_written() && !entry.is_filler());
                self.places.extend(
                    of_messages
                        .map(|entry| (PhysicalOffset(entry.physical_offset), entry.size as usize)),
                );
            }
        }
        Ok(self.places.pop())
    }
}

impl NewestFirst {
    pub(super) fn new(queues: impl Iterator<Item = Arc<ConsumeQueue>>) -> Result<Self, StoreError> {
        let mut cursors = Vec::new();
        let mut heads = BinaryHeap::new();
        for (index, queue) in queues.enumerate() {
            let mut cursor = Cursor {
                read_from: queue.max_offset(),
                queue,
                places: Vec::new(),
                is_closed: false,
            };
            heads.extend(cursor.next()?.map(|place| (place, index)));
            cursors.push(cursor);
        }
        Ok(Self { cursors, heads })
    }

    /// The next places, each with the index of its queue. There are none at the end.
    pub(super) fn next_chunk(&mut self) -> Result<Vec<(Place, usize)>, StoreError> {
        let mut chunk = Vec::new();
        let mut bytes = 0;
        while chunk.len() < CHUNK_RECORDS
            && bytes < CHUNK_BYTES
            && let Some((place @ (_, len), index)) = self.heads.pop()
        {
            let cursor = &mut self.cursors[index];
            if !cursor.is_closed {
                bytes += len;
                chunk.push((place, index));
                self.heads
                    .extend(cursor.next()?.map(|place| (place, index)));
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
