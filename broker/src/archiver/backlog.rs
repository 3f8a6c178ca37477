//! Measures a topic's backlog of unarchived messages. The count is incremental: it reads each consume queue entry once.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use minimq_archive::QueueRange;
use minimq_protocol::message::RecordRef;
use minimq_store::consume_queue::ConsumeQueue;
use minimq_store::read::archived::Archive;
use minimq_store::read::cursor::QueueCursor;
use minimq_store::{PhysicalOffset, StoreError};

use super::Archiver;

#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    /// The commit log offset at which the count started.
    pub(super) from: i64,
    /// The commit log offset of the first unarchived message.
    pub(super) first_log_offset: i64,
    /// The store time of that message, or `None` if it is damaged.
    pub(super) first_ms: Option<i64>,
    pub(super) messages: i64,
    /// The size of the backlog. Counting stops once it would fill a segment.
    pub(super) bytes: u64,
    /// The offsets in each queue whose bytes are counted.
    counted: BTreeMap<i32, Range<i64>>,
}

impl Archiver {
    /// Measures a topic's backlog, or returns `None` if it has none. The consume queues must be complete below the log
    /// offset `dispatched`. Continues from the `earlier` result if that is still valid. Blocks on disk I/O.
    pub(super) fn backlog(
        &self,
        topic: &str,
        earlier: Option<&Backlog>,
        dispatched: i64,
    ) -> Result<Option<Backlog>, StoreError> {
        let from = self.unarchived_from(topic);
        // The earlier count is invalid if the backlog's start has moved, if the count is a placeholder from
        // `unknown_backlog`, or if the topic was deleted since.
        let earlier = earlier.filter(|earlier| {
            earlier.from == from
                && !earlier.counted.is_empty()
                && !self
                    .store
                    .is_deleted(topic, PhysicalOffset(earlier.first_log_offset))
        });
        let mut backlog = earlier.cloned().unwrap_or(Backlog {
            from,
            first_log_offset: dispatched,
            ..Backlog::default()
        });
        let segment_bytes = self.config.get().archive.segment_bytes.0;
        let mut oldest_message = None;
        backlog.messages = 0;
        for queue in self.store.queues().of_topic(topic) {
            if queue.physical_end() <= from {
                continue;
            }
            // Resume after the counted entries. A queue that is new to the count may hold the backlog's oldest message.
            let (start, mut cursor) = match backlog.counted.get(&queue.queue_id()) {
                Some(counted) => (counted.start, QueueCursor::new(queue.clone(), counted.end)),
                None => {
                    let mut cursor = self.cursor_at(queue.clone(), from)?;
                    if let Some(entry) = cursor
                        .peek(self.store.reader())?
                        .filter(|entry| entry.physical_offset < backlog.first_log_offset)
                    {
                        backlog.first_log_offset = entry.physical_offset;
                        oldest_message = Some((queue.clone(), cursor.offset()));
                    }
                    (cursor.offset(), cursor)
                }
            };
            while backlog.bytes < segment_bytes
                && let Some(entry) = cursor.peek(self.store.reader())?
            {
                backlog.bytes += entry.size as u64;
                cursor.advance();
            }
            backlog.messages += queue.max_offset() - start;
            backlog
                .counted
                .insert(queue.queue_id(), start..cursor.offset());
        }
        if let Some((queue, offset)) = oldest_message {
            let already_read = None;
            let record = self
                .store
                .reader()
                .checked_record(&queue, offset, already_read)?;
            backlog.first_ms = record
                .and_then(|record| Some(RecordRef::parse_slice(&record).ok()?.store_timestamp()));
        }
        Ok((backlog.first_log_offset < dispatched).then_some(backlog))
    }

    /// A cursor at a queue's first entry at or after `log_offset`. That entry may be a filler, which normally stands
    /// for a lost message. Fillers at archived offsets are skipped, because a slave writes them for messages that were
    /// restored from the archive.
    pub(super) fn cursor_at(
        &self,
        queue: Arc<ConsumeQueue>,
        log_offset: i64,
    ) -> Result<QueueCursor, StoreError> {
        let archived = self.reads.offsets(queue.topic(), queue.queue_id());
        let mut cursor = QueueCursor::at_log_offset(queue.clone(), log_offset)?;
        if cursor.offset() >= archived.end {
            return Ok(cursor);
        }
        // `peek` moves the cursor past filler entries. Fillers beyond the archive's end must not be skipped.
        cursor.peek(self.store.reader())?;
        Ok(QueueCursor::new(queue, cursor.offset().min(archived.end)))
    }

    /// A conservative placeholder for a backlog that cannot be read. It keeps the log from the first unarchived offset
    /// on, and is due for upload at once.
    pub(super) fn unknown_backlog(&self, topic: &str) -> Backlog {
        let from = self.unarchived_from(topic);
        Backlog {
            from,
            first_log_offset: from,
            ..Backlog::default()
        }
    }

    /// The queue offsets of the topic's messages that begin in this range of the commit log. Blocks on disk I/O.
    pub(super) fn messages_in(
        &self,
        topic: &str,
        log_range: Range<i64>,
    ) -> Result<Vec<QueueRange>, StoreError> {
        let mut messages = Vec::new();
        for queue in self.store.queues().of_topic(topic) {
            let offset_at = |log_offset| {
                QueueCursor::at_log_offset(queue.clone(), log_offset).map(|cursor| cursor.offset())
            };
            messages.push(QueueRange {
                queue_id: queue.queue_id(),
                offsets: offset_at(log_range.start)?..offset_at(log_range.end)?,
            });
        }
        messages.retain(|range| range.count() > 0);
        Ok(messages)
    }
}
