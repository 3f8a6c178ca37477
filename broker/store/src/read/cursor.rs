//! Walks over the messages of a queue from an offset of the log on.

use std::collections::VecDeque;
use std::sync::Arc;

use super::Reader;
use crate::consume_queue::{ConsumeQueue, QueueEntry};
use crate::error::StoreError;

/// Entries of one read. A topic may have thousands of queues, each with a cursor.
const ENTRIES_A_READ: i64 = 128;

/// A position in a queue. Its methods wait for the disk.
#[derive(Debug)]
pub struct QueueCursor {
    queue: Arc<ConsumeQueue>,
    offset: i64,
    /// The entries from `offset` on, as far as they are read.
    ahead: VecDeque<QueueEntry>,
}

impl QueueCursor {
    /// At a queue offset.
    #[must_use]
    pub fn new(queue: Arc<ConsumeQueue>, offset: i64) -> Self {
        Self {
            queue,
            offset,
            ahead: VecDeque::new(),
        }
    }

    /// After the last message that begins below this offset of the log.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn at_log_offset(queue: Arc<ConsumeQueue>, at: i64) -> Result<Self, StoreError> {
        let offset = queue.first_above(at)?;
        Ok(Self::new(queue, offset))
    }

    /// The queue offset at which it is.
    #[must_use]
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// Skips filler, and returns the entry of the next message without passing it. `None` at the end of the queue.
    ///
    /// # Errors
    /// As [`Reader::entries`].
    pub fn peek(&mut self, reader: &Reader) -> Result<Option<QueueEntry>, StoreError> {
        loop {
            match self.ahead.front() {
                Some(entry) if entry.is_filler() => self.advance(),
                Some(entry) => return Ok(Some(*entry)),
                None if self.offset >= self.queue.max_offset() => return Ok(None),
                None => {
                    let end = self.queue.max_offset().min(self.offset + ENTRIES_A_READ);
                    self.ahead = reader.entries(&self.queue, self.offset..end)?.into();
                }
            }
        }
    }

    /// Passes the entry that [`QueueCursor::peek`] has returned.
    pub fn advance(&mut self) {
        self.ahead.pop_front();
        self.offset += 1;
    }

    /// Its queue.
    #[must_use]
    pub fn queue(&self) -> &ConsumeQueue {
        &self.queue
    }

    /// Corrects the entries on both sides of the position if the log disagrees with them.
    ///
    /// # Errors
    /// As [`Reader::checked_entry`].
    pub fn check(&self, reader: &Reader) -> Result<(), StoreError> {
        reader.checked_entry(&self.queue, self.offset - 1)?;
        reader.checked_entry(&self.queue, self.offset).map(drop)
    }
}
