//! The messages of a topic that the archive lacks. They are counted from queue entries, each of which is read once.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use minimq_archive::QueueRange;
use minimq_protocol::message::RecordRef;
use minimq_store::consume_queue::ConsumeQueue;
use minimq_store::internal::{Archive, QueueCursor};
use minimq_store::{PhysicalOffset, StoreError};

use super::Archiver;

#[derive(Clone, Debug, Default)]
pub(super) struct Backlog {
    /// The log offset from which they were searched.
    pub(super) from: i64,
    /// The log offset of the first one.
    pub(super) first_at: i64,
    /// Its store time; `None` if it is damaged.
    pub(super) first_ms: Option<i64>,
    pub(super) messages: i64,
    /// Counting ends at the size of a segment.
    pub(super) bytes: u64,
    /// The offsets in each queue whose bytes are counted.
    counted: BTreeMap<i32, Range<i64>>,
}

impl Archiver {
    /// The backlog of a topic whose queues are complete below the log offset `dispatched`. Goes on from the `earlier` one if that is
    /// still valid. Waits for the disk.
    pub(super) fn backlog(
        &self,
        topic: &str,
        earlier: Option<&Backlog>,
        dispatched: i64,
    ) -> Result<Option<Backlog>, StoreError> {
        let from = self.waits_from(topic);
        let earlier = earlier.filter(|earlier| {
            earlier.from == from
                && !earlier.counted.is_empty()
                && !self
                    .store
                    .is_deleted(topic, PhysicalOffset(earlier.first_at))
        });
        let mut backlog = earlier.cloned().unwrap_or(Backlog {
            from,
            first_at: dispatched,
            ..Backlog::default()
        });
        let enough = self.config.get().archive.segment_bytes.0;
        let mut first = None;
        backlog.messages = 0;
        for queue in self.store.queues().of_topic(topic) {
            if queue.physical_end() <= from {
                continue;
            }
            let (start, mut cursor) = match backlog.counted.get(&queue.queue_id()) {
                Some(counted) => (counted.start, QueueCursor::new(queue.clone(), counted.end)),
                None => {
                    let mut cursor = self.cursor_at(queue.clone(), from)?;
                    if let Some(entry) = cursor
                        .peek(self.store.reader())?
                        .filter(|entry| entry.physical_offset < backlog.first_at)
                    {
                        backlog.first_at = entry.physical_offset;
                        first = Some((queue.clone(), cursor.offset()));
                    }
                    (cursor.offset(), cursor)
                }
            };
            while backlog.bytes < enough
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
        if let Some((queue, offset)) = first {
            let record = self.store.reader().checked_record(&queue, offset, None)?;
            backlog.first_ms = record
                .and_then(|record| Some(RecordRef::parse_slice(&record).ok()?.store_timestamp()));
        }
        Ok((backlog.first_at < dispatched).then_some(backlog))
    }

    /// A cursor at a log offset. It passes the filler that a slave enters for restored messages, which are not lost.
    pub(super) fn cursor_at(
        &self,
        queue: Arc<ConsumeQueue>,
        at: i64,
    ) -> Result<QueueCursor, StoreError> {
        let archived = self.reads.offsets(queue.topic(), queue.queue_id());
        let mut cursor = QueueCursor::at_log_offset(queue.clone(), at)?;
        if cursor.offset() >= archived.end {
            return Ok(cursor);
        }
        cursor.peek(self.store.reader())?;
        Ok(QueueCursor::new(queue, cursor.offset().min(archived.end)))
    }

    /// Stands for a backlog that cannot be read. It holds all of the log that it may need, and is due at once.
    pub(super) fn unknown_backlog(&self, topic: &str) -> Backlog {
        let from = self.waits_from(topic);
        Backlog {
            from,
            first_at: from,
            ..Backlog::default()
        }
    }

    /// The messages of a topic that begin in this part of the log. Waits for the disk.
    pub(super) fn messages_in(
        &self,
        topic: &str,
        log: Range<i64>,
    ) -> Result<Vec<QueueRange>, StoreError> {
        let mut messages = Vec::new();
        for queue in self.store.queues().of_topic(topic) {
            let offset_at =
                |at| QueueCursor::at_log_offset(queue.clone(), at).map(|cursor| cursor.offset());
            messages.push(QueueRange {
                queue_id: queue.queue_id(),
                offsets: offset_at(log.start)?..offset_at(log.end)?,
            });
        }
        messages.retain(|range| range.count() > 0);
        Ok(messages)
    }
}
