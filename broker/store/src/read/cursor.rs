//! A cursor over the entries of a consume queue.

use std::collections::VecDeque;
use std::sync::Arc;

use super::Reader;
use crate::consume_queue::{ConsumeQueue, QueueEntry};
use crate::error::StoreError;

/// Kept small, because a topic may have thousands of queues, each with a cursor.
const ENTRIES_PER_READ: i64 = 128;

/// A position in a consume queue. Methods that read entries block on disk I/O.
#[derive(Debug)]
pub struct QueueCursor {
    queue: Arc<ConsumeQueue>,
    offset: i64,
    /// Entries that were read ahead, starting with the entry at `offset`.
    buffered: VecDeque<QueueEntry>,
}

impl QueueCursor {
    #[must_use]
    pub fn new(queue: Arc<ConsumeQueue>, offset: i64) -> Self {
        Self {
            queue,
            offset,
            buffered: VecDeque::new(),
        }
    }

    /// Creates a cursor after the last message that starts below `log_offset` in the commit log.
    pub fn at_log_offset(queue: Arc<ConsumeQueue>, log_offset: i64) -> Result<Self, StoreError> {
        let offset = queue.queue_offset_at_log_offset(log_offset)?;
        Ok(Self::new(queue, offset))
    }

    #[must_use]
    pub fn offset(&self) -> i64 {
        self.offset
    }

    /// Skips fillers, and returns the entry of the next message without consuming it. `None` at the end of the queue.
    ///
    /// # Errors
    /// As [`Reader::entries`].
    pub fn peek(&mut self, reader: &Reader) -> Result<Option<QueueEntry>, StoreError> {
        loop {
            match self.buffered.front() {
                Some(entry) if entry.is_filler() => self.advance(),
                Some(entry) => return Ok(Some(*entry)),
                None if self.offset >= self.queue.max_offset() => return Ok(None),
                None => {
                    let end = self.queue.max_offset().min(self.offset + ENTRIES_PER_READ);
                    self.buffered = reader.entries(&self.queue, self.offset..end)?.into();
                }
            }
        }
    }

    /// Moves past the entry that [`QueueCursor::peek`] has returned.
    pub fn advance(&mut self) {
        self.buffered.pop_front();
        self.offset += 1;
    }

    #[must_use]
    pub fn queue(&self) -> &ConsumeQueue {
        &self.queue
    }

    /// Verifies the entry at the cursor and the entry before it against the commit log, and corrects them in the queue
    /// if they are wrong.
    ///
    /// # Errors
    /// As [`Reader::checked_entry`].
    pub fn check(&self, reader: &Reader) -> Result<(), StoreError> {
        reader.checked_entry(&self.queue, self.offset - 1)?;
        reader.checked_entry(&self.queue, self.offset).map(drop)
    }
}
