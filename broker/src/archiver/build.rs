//! Builds a topic's next segment in memory. Records are read in log order and then grouped by queue, because reading
//! one queue after the other would read the same part of the log once for each queue.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

use bytes::Bytes;
use minimq_archive::{QueueRange, Segment, SegmentWriter};
use minimq_store::read::cursor::QueueCursor;
use minimq_store::{PhysicalOffset, StoreError};

use super::Archiver;
use crate::base::Refusal;

/// Maximum records in one read. A record is a slice of a larger read buffer, and keeps that buffer in memory.
const MAX_RECORDS_PER_READ: usize = 256;
const MAX_BYTES_PER_READ: usize = 1 << 20;

pub(super) struct BuiltSegment {
    /// The log offset up to which the topic was archived when this segment was built.
    pub(super) previous_end: i64,
    pub(super) log_range: Range<i64>,
    /// `None` if all records in the range are damaged.
    pub(super) segment: Option<Segment>,
    /// The object's bytes, in pieces.
    pub(super) parts: Vec<Bytes>,
    /// The offset range of each queue that has messages in the segment.
    pub(super) queues: Vec<(i32, Range<i64>)>,
    /// The offsets without an intact record.
    pub(super) damaged: Vec<QueueRange>,
}

struct QueueBuffer {
    queue_id: i32,
    cursor: QueueCursor,
    offsets: Range<i64>,
    records: Vec<u8>,
    /// The length of each record in `records`.
    lengths: Vec<usize>,
    /// The queue offset after the last intact record.
    intact_end: i64,
    damaged: Vec<QueueRange>,
}

impl QueueBuffer {
    fn record_damage_before(&mut self, offset: i64) {
        if self.intact_end < offset {
            self.damaged.push(QueueRange {
                queue_id: self.queue_id,
                offsets: self.intact_end..offset,
            });
        }
    }
}

impl Archiver {
    /// Builds a segment from the first `max_bytes` of a topic's messages in the log range `within`. `None` if no
    /// message there can be archived yet. Blocks on the disk.
    pub(super) fn build(
        &self,
        topic: &str,
        within: Range<i64>,
        max_bytes: usize,
    ) -> Result<Option<BuiltSegment>, Refusal> {
        // Archive only messages that are durable and already in their consume queues.
        let log_limit = self
            .durable_end()
            .min(within.end)
            .min(self.store.dispatcher().position().get());
        let archived = self
            .archived
            .with_entry(topic, |entry| (entry.end(), entry.queues.clone()));
        let (previous_end, archived_queues) = archived.unwrap_or_default();
        let reader = self.store.reader();
        let repairs_before = reader.corrected_entries();
        let mut buffers = self.empty_buffers(topic, within.start)?;
        let log_range = self.fill_buffers(&mut buffers, log_limit, max_bytes)?;
        // Verify the consume queue entry at which each cursor has stopped. If one is damaged, the store repairs it and
        // increments `corrected_entries`.
        buffers
            .iter()
            .try_for_each(|buffer| buffer.cursor.check(reader))?;
        // Give up this attempt if an entry was repaired, because its wrong log offset may have made `fill_buffers` skip
        // a message inside `log_range`. Later segments start after that range, so the message would never be archived.
        if reader.corrected_entries() != repairs_before {
            return Err(Refusal::error(
                "damaged queue entries have been corrected meanwhile",
            ));
        }
        let Some(log_range) = log_range else {
            return Ok(None);
        };
        // The segment's index needs the end offset of every archived queue, even of those without a record in it.
        let mut ends: BTreeMap<i32, i64> = archived_queues
            .into_iter()
            .map(|(id, offsets)| (id, offsets.end))
            .collect();
        let mut writer = SegmentWriter::new(topic, log_range.clone(), fastrand::u64(..));
        let mut built = BuiltSegment {
            previous_end,
            log_range,
            segment: None,
            parts: Vec::new(),
            queues: Vec::new(),
            damaged: Vec::new(),
        };
        for mut buffer in buffers {
            buffer.record_damage_before(buffer.offsets.end);
            built.damaged.append(&mut buffer.damaged);
            let mut rest = buffer.records.as_slice();
            for record in buffer
                .lengths
                .iter()
                .filter_map(|length| rest.split_off(..*length))
            {
                writer.push(record).map_err(|error| {
                    Refusal::error(format!(
                        "queue {} of {topic} cannot be archived: {error}",
                        buffer.queue_id
                    ))
                })?;
            }
            built.parts.push(writer.take());
            if !buffer.lengths.is_empty() {
                ends.insert(buffer.queue_id, buffer.offsets.end);
                built.queues.push((buffer.queue_id, buffer.offsets));
            } else if let Some(end) = ends.get_mut(&buffer.queue_id) {
                *end = buffer.offsets.end;
            }
        }
        if !built.queues.is_empty() {
            let (rest, segment) = writer.finish(&Vec::from_iter(ends));
            built.parts.push(rest);
            built.segment = Some(segment);
        }
        Ok(Some(built))
    }

    fn empty_buffers(&self, topic: &str, from: i64) -> Result<Vec<QueueBuffer>, StoreError> {
        let mut queues = self.store.queues().of_topic(topic);
        queues.retain(|queue| queue.physical_end() > from);
        queues.sort_by_key(|queue| queue.queue_id());
        let mut buffers = Vec::new();
        for queue in queues {
            let queue_id = queue.queue_id();
            let cursor = self.cursor_at(queue, from)?;
            cursor.check(self.store.reader())?;
            let offsets = cursor.offset()..cursor.offset();
            buffers.push(QueueBuffer {
                queue_id,
                cursor,
                intact_end: offsets.start,
                damaged: Vec::new(),
                offsets,
                records: Vec::new(),
                lengths: Vec::new(),
            });
        }
        Ok(buffers)
    }

    /// Reads about `remaining_bytes` of records from below `log_limit` into their queues' buffers. Returns the log
    /// range that they span, or `None` if there are none.
    fn fill_buffers(
        &self,
        buffers: &mut [QueueBuffer],
        log_limit: i64,
        mut remaining_bytes: usize,
    ) -> Result<Option<Range<i64>>, StoreError> {
        // Merge the queues in log order, with a min-heap of each queue's next entry: (log offset, size, buffer index).
        let peek_head = |buffer: &mut QueueBuffer, index: usize| {
            let entry = buffer
                .cursor
                .peek(self.store.reader())?
                .filter(|entry| entry.physical_offset < log_limit);
            Ok::<_, StoreError>(
                entry.map(|entry| Reverse((entry.physical_offset, entry.size as usize, index))),
            )
        };
        let mut heads = BinaryHeap::new();
        for (index, buffer) in buffers.iter_mut().enumerate() {
            heads.extend(peek_head(buffer, index)?);
        }
        let mut log_range = None;
        while remaining_bytes > 0 && !heads.is_empty() {
            let mut locations = Vec::new();
            let mut queue_positions = Vec::new();
            let mut bytes = 0;
            while locations.len() < MAX_RECORDS_PER_READ
                && bytes < remaining_bytes.min(MAX_BYTES_PER_READ)
                && let Some(Reverse((at, length, index))) = heads.pop()
            {
                let buffer = &mut buffers[index];
                queue_positions.push((index, buffer.cursor.offset()));
                buffer.cursor.advance();
                buffer.offsets.end = buffer.cursor.offset();
                heads.extend(peek_head(buffer, index)?);
                locations.push((PhysicalOffset(at), length));
                bytes += length;
            }
            remaining_bytes = remaining_bytes.saturating_sub(bytes);
            let records = self.store.reader().sparse_records(&locations)?;
            for ((record, (index, offset)), (at, _)) in
                records.into_iter().zip(queue_positions).zip(locations)
            {
                let buffer = &mut buffers[index];
                let record =
                    self.store
                        .reader()
                        .checked_record(buffer.cursor.queue(), offset, record)?;
                // A damaged record extends the log range by only one byte: the length in its entry may be wrong, and
                // the range must not cover the next record.
                let length = record.as_ref().map_or(1, Bytes::len);
                log_range.get_or_insert(at.get()..at.get()).end = at.get() + length as i64;
                if let Some(record) = record {
                    buffer.records.extend_from_slice(&record);
                    buffer.lengths.push(length);
                    buffer.record_damage_before(offset);
                    buffer.intact_end = offset + 1;
                }
            }
        }
        Ok(log_range)
    }
}
