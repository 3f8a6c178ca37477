//! Makes the bytes of a segment.

use std::collections::BTreeMap;
use std::ops::Range;
use std::{io, mem};

use bytes::Bytes;
use minimq_protocol::message::RecordRef;

use super::index::{BlockInfo, Index};
use super::keys::{KeyTable, hash_of_key, hash_of_log_offset, keys_of};
use super::{BLOCK_LENGTH, Segment, signature};

/// A block with more than one key for so many bytes is left out of the key table, and every search reads it. Otherwise a producer could
/// make the table, which is sorted in memory, larger than the segment.
const BYTES_PER_KEY: usize = 24;

/// Packs records into a segment. It keeps one block and the key table in memory, and does no I/O.
pub struct SegmentWriter {
    topic: String,
    segment: Segment,
    blocks: Vec<BlockInfo>,
    keys: KeyTable,
    /// The block that is being filled, with its records and the hashes of their keys.
    open: Option<BlockInfo>,
    records: Vec<u8>,
    hashes: Vec<u32>,
    /// Room for packing a block.
    scratch: Vec<u8>,
    /// The bytes after those that were taken.
    out: Vec<u8>,
    taken: u64,
}

impl SegmentWriter {
    /// For the records of a topic that begin in a range of the log.
    #[must_use]
    pub fn new(topic: &str, log: Range<i64>, mark: u64) -> Self {
        Self {
            topic: topic.to_owned(),
            segment: Segment {
                from: log.start,
                to: log.end,
                mark,
                ..Segment::default()
            },
            blocks: Vec::new(),
            keys: KeyTable::default(),
            open: None,
            records: Vec::new(),
            hashes: Vec::new(),
            scratch: Vec::new(),
            out: signature(),
            taken: 0,
        }
    }

    /// The name of the object.
    #[must_use]
    pub fn name(&self) -> String {
        self.segment.name(&self.topic)
    }

    /// Adds a record. Records must come by rising queue id, and within a queue by rising offset. A refused one changes nothing.
    pub fn push(&mut self, record: &[u8]) -> io::Result<()> {
        let record =
            RecordRef::parse_slice(record).map_err(|error| self.refused(&error.to_string()))?;
        self.check(&record)?;
        let is_full = self.records.len() + record.size() > BLOCK_LENGTH;
        if is_full
            || self
                .open
                .is_some_and(|open| open.queue_id != record.queue_id())
        {
            self.close_block();
        }
        let stored_ms = record.store_timestamp();
        let open = self.open.get_or_insert_with(|| BlockInfo {
            queue_id: record.queue_id(),
            first: record.queue_offset(),
            first_at: record.physical_offset(),
            first_ms: stored_ms,
            last_ms: stored_ms,
            ..BlockInfo::default()
        });
        open.next = record.queue_offset() + 1;
        open.last_at = record.physical_offset();
        open.first_ms = open.first_ms.min(stored_ms);
        open.last_ms = open.last_ms.max(stored_ms);
        open.count += 1;
        self.records.extend_from_slice(record.raw());
        self.hashes
            .push(hash_of_log_offset(record.physical_offset()));
        self.hashes.extend(keys_of(&record).map(hash_of_key));
        Ok(())
    }

    /// The bytes that were finished since the last call.
    pub fn take(&mut self) -> Bytes {
        self.taken += self.out.len() as u64;
        mem::take(&mut self.out).into()
    }

    /// The remaining bytes. `ends` has the id and the next offset of every queue that the topic has archived, even if this segment has no
    /// record of it: readers bisect the segments by these offsets.
    #[must_use]
    pub fn finish(mut self, ends: &[(i32, i64)]) -> (Bytes, Segment) {
        self.close_block();
        let mut ends: BTreeMap<i32, i64> = ends.iter().copied().collect();
        for block in &self.blocks {
            let end = ends.entry(block.queue_id).or_default();
            *end = block.next.max(*end);
        }
        let index = Index {
            name: self.name(),
            ends: ends.into_iter().collect(),
            blocks: self.blocks,
            pages: self.keys.encode(self.taken, &mut self.out),
        };
        let encoded = index.encode();
        self.out.extend_from_slice(&encoded);
        let (first_ms, last_ms) = index.times();
        let segment = Segment {
            first_ms,
            last_ms,
            length: self.taken + self.out.len() as u64,
            index_length: encoded.len() as u32,
            ..self.segment
        };
        (self.out.into(), segment)
    }

    fn check(&self, record: &RecordRef<'_>) -> io::Result<()> {
        let at = record.physical_offset();
        if record.topic() != self.topic || !(self.segment.from..self.segment.to).contains(&at) {
            return Err(self.refused(&format!(
                "the one at {at} of {} belongs to another segment",
                record.topic()
            )));
        }
        let offset = record.queue_offset();
        let follows = |open: &BlockInfo| (open.queue_id, open.next) <= (record.queue_id(), offset);
        if !(0..i64::MAX).contains(&offset) || !self.open.as_ref().is_none_or(follows) {
            return Err(self.refused(&format!("the one at {at} is out of order")));
        }
        Ok(())
    }

    fn refused(&self, why: &str) -> io::Error {
        let text = format!("cannot add a record to {}: {why}", self.name());
        io::Error::new(io::ErrorKind::InvalidInput, text)
    }

    fn close_block(&mut self) {
        let Some(open) = self.open.take() else {
            return;
        };
        let room = lz4_flex::block::get_maximum_output_size(self.records.len());
        self.scratch.resize(room.max(self.scratch.len()), 0);
        let packed_length = lz4_flex::block::compress_into(&self.records, &mut self.scratch)
            .expect("there is room for the worst case");
        let packed = &self.scratch[..packed_length];
        let is_unlisted = self.hashes.len() * BYTES_PER_KEY > self.records.len();
        if !is_unlisted {
            self.keys.add(&self.hashes, self.blocks.len());
        }
        self.blocks.push(BlockInfo {
            length: self.records.len() as u32,
            packed_length: packed_length as u32,
            checksum: crc32fast::hash(packed),
            is_unlisted,
            position: self.taken + self.out.len() as u64,
            ..open
        });
        self.out.extend_from_slice(packed);
        self.records.clear();
        self.hashes.clear();
    }
}
