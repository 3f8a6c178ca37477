//! Walks over the messages of a queue from an offset of the log on.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use super::entry::{ENTRY_LEN, entries};
use super::{Blocking, ConsumeQueue, QueueEntry, ReadError};
use crate::error::StoreError;

/// Entries of one read. A topic may have thousands of queues, each with a cursor.
const ENTRIES_A_READ: usize = 128;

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
    /// When the disk fails, or a file of the queue is missing.
    pub fn peek(&mut self) -> Result<Option<QueueEntry>, StoreError> {
        loop {
            match self.ahead.front() {
                Some(entry) if entry.is_filler() => self.advance(),
                Some(entry) if entry.is_written() => return Ok(Some(*entry)),
                Some(_) => return Err(self.missing_entry()),
                None if self.offset >= self.queue.max_offset() => return Ok(None),
                None => self.read_ahead()?,
            }
        }
    }

    /// Passes the entry that [`QueueCursor::peek`] has returned.
    pub fn advance(&mut self) {
        self.ahead.pop_front();
        self.offset += 1;
    }

    fn read_ahead(&mut self) -> Result<(), StoreError> {
        let mut bytes = Vec::with_capacity(ENTRIES_A_READ * ENTRY_LEN);
        self.queue
            .read(self.offset, ENTRIES_A_READ, &mut bytes, Blocking::Allowed)
            .map_err(ReadError::into_store_error)?;
        if bytes.is_empty() {
            return Err(self.missing_entry());
        }
        self.ahead.extend(entries(&bytes));
        Ok(())
    }

    fn missing_entry(&self) -> StoreError {
        let folder = format!(
            "consumequeue/{}/{}",
            self.queue.topic(),
            self.queue.queue_id()
        );
        let why = format!(
            "entry {} is missing. Stop the broker and remove this folder, so that it is built again",
            self.offset
        );
        StoreError::io(folder, "read", io::Error::other(why))
    }
}
