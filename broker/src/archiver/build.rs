//! Makes a topic's next segment. The records are read in log order and sorted by queue in memory. Reading one queue after the other
//! would read the same part of the log once for each of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::Range;

use bytes::Bytes;
use minimq_archive::{QueueRange, Segment, SegmentWriter};
use minimq_store::internal::{QueueCursor, sparse_records};
use minimq_store::{PhysicalOffset, StoreError};

use crate::base::Refusal;

use super::Archiver;

/// One call reads at most so many records, since each may keep a block of the log in memory.
const RECORDS_A_READ: usize = 256;
/// It also ends after so many bytes.
const BYTES_A_READ: usize = 1 << 20;

/// A segment that is not uploaded yet.
pub(super) struct Built {
    /// Where the topic's entry in the list ended before.
    pub(super) follows: i64,
    pub(super) log: Range<i64>,
    /// `None` if all of its records are damaged.
    pub(super) segment: Option<Segment>,
    /// The bytes of the object.
    pub(super) parts: Vec<Bytes>,
    /// Its offsets in the queues of which it has messages.
    pub(super) queues: Vec<(i32, Range<i64>)>,
    /// The offsets without a sound record.
    pub(super) damaged: Vec<QueueRange>,
}

/// One queue's share of a segment.
struct Share {
    queue_id: i32,
    cursor: QueueCursor,
    offsets: Range<i64>,
    records: Vec<u8>,
    lengths: Vec<usize>,
    /// The offset after the last sound record.
    sound_end: i64,
    damaged: Vec<QueueRange>,
}

impl Share {
    fn note_damage_before(&mut self, offset: i64) {
        if self.sound_end < offset {
            self.damaged.push(QueueRange {
                queue_id: self.queue_id,
                offsets: self.sound_end..offset,
            });
        }
    }
}

impl Archiver {
    /// A segment with the first `max_bytes` of a topic's messages in a part of the log. `None` if none is ready. Waits for the disk.
    pub(super) fn build(
        &self,
        topic: &str,
        within: Range<i64>,
        max_bytes: usize,
    ) -> Result<Option<Built>, Refusal> {
        let below = self
            .safe_end()
            .min(within.end)
            .min(self.store.dispatcher().position().get());
        let listed = self
            .archived
            .look(topic, |entry| (entry.end(), entry.queues.clone()));
        let (follows, listed_queues) = listed.unwrap_or_default();
        let reader = self.store.reader();
        let corrected = reader.corrected_entries();
        let mut shares = self.empty_shares(topic, within.start)?;
        let log = self.fill(&mut shares, below, max_bytes)?;
        shares
            .iter()
            .try_for_each(|share| share.cursor.check(reader))?;
        // A damaged entry may have put a message outside of the segment's part of the log, where no later segment looks for it.
        if reader.corrected_entries() != corrected {
            return Err(Refusal::error(
                "damaged queue entries have been corrected meanwhile",
            ));
        }
        let Some(log) = log else {
            return Ok(None);
        };
        let mut ends: BTreeMap<i32, i64> = listed_queues
            .into_iter()
            .map(|(id, offsets)| (id, offsets.end))
            .collect();
        let mut writer = SegmentWriter::new(topic, log.clone(), fastrand::u64(..));
        let mut built = Built {
            follows,
            log,
            segment: None,
            parts: Vec::new(),
            queues: Vec::new(),
            damaged: Vec::new(),
        };
        for mut share in shares {
            share.note_damage_before(share.offsets.end);
            built.damaged.append(&mut share.damaged);
            let mut rest = share.records.as_slice();
            for record in share
                .lengths
                .iter()
                .filter_map(|length| rest.split_off(..*length))
            {
                writer.push(record).map_err(|error| {
                    Refusal::error(format!(
                        "queue {} of {topic} cannot be archived: {error}",
                        share.queue_id
                    ))
                })?;
            }
            built.parts.push(writer.take());
            if !share.lengths.is_empty() {
                ends.insert(share.queue_id, share.offsets.end);
                built.queues.push((share.queue_id, share.offsets));
            } else if let Some(end) = ends.get_mut(&share.queue_id) {
                *end = share.offsets.end;
            }
        }
        if !built.queues.is_empty() {
            let (rest, segment) = writer.finish(&Vec::from_iter(ends));
            built.parts.push(rest);
            built.segment = Some(segment);
        }
        Ok(Some(built))
    }

    /// One for each queue with waiting messages, by queue id.
    fn empty_shares(&self, topic: &str, from: i64) -> Result<Vec<Share>, StoreError> {
        let mut queues = self.store.queues().of_topic(topic);
        queues.retain(|queue| queue.physical_end() > from);
        queues.sort_by_key(|queue| queue.queue_id());
        let mut shares = Vec::new();
        for queue in queues {
            let queue_id = queue.queue_id();
            let cursor = self.cursor_at(queue, from)?;
            cursor.check(self.store.reader())?;
            let offsets = cursor.offset()..cursor.offset();
            shares.push(Share {
                queue_id,
                cursor,
                sound_end: offsets.start,
                damaged: Vec::new(),
                offsets,
                records: Vec::new(),
                lengths: Vec::new(),
            });
        }
        Ok(shares)
    }

    /// Reads the records of one segment from the log below an offset. Returns the part of the log that they lie in.
    fn fill(
        &self,
        shares: &mut [Share],
        below: i64,
        mut room: usize,
    ) -> Result<Option<Range<i64>>, StoreError> {
        let head = |share: &mut Share, index: usize| {
            let entry = share
                .cursor
                .peek(self.store.reader())?
                .filter(|entry| entry.physical_offset < below);
            Ok::<_, StoreError>(
                entry.map(|entry| Reverse((entry.physical_offset, entry.size as usize, index))),
            )
        };
        let mut heads = BinaryHeap::new();
        for (index, share) in shares.iter_mut().enumerate() {
            heads.extend(head(share, index)?);
        }
        let mut log = None;
        while room > 0 && !heads.is_empty() {
            let mut places = Vec::new();
            let mut owners = Vec::new();
            let mut bytes = 0;
            while places.len() < RECORDS_A_READ
                && bytes < room.min(BYTES_A_READ)
                && let Some(Reverse((at, length, index))) = heads.pop()
            {
                let share = &mut shares[index];
                owners.push((index, share.cursor.offset()));
                share.cursor.advance();
                share.offsets.end = share.cursor.offset();
                heads.extend(head(share, index)?);
                places.push((PhysicalOffset(at), length));
                bytes += length;
            }
            room = room.saturating_sub(bytes);
            let records = sparse_records(&self.store, &places)?;
            for ((record, (index, offset)), (at, _)) in records.into_iter().zip(owners).zip(places)
            {
                let share = &mut shares[index];
                let record =
                    self.store
                        .reader()
                        .checked_record(share.cursor.queue(), offset, record)?;
                // The length in the entry of a damaged record may be wrong, and must not cover the next record.
                let length = record.as_ref().map_or(1, Bytes::len);
                log.get_or_insert(at.get()..at.get()).end = at.get() + length as i64;
                if let Some(record) = record {
                    share.records.extend_from_slice(&record);
                    share.lengths.push(length);
                    share.note_damage_before(offset);
                    share.sound_end = offset + 1;
                }
            }
        }
        Ok(log)
    }
}
