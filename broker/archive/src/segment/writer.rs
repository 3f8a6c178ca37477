//! Encodes a segment.

use std::collections::BTreeMap;
use std::ops::Range;
use std::{io, mem};

use bytes::Bytes;
use minimq_protocol::message::RecordRef;

use super::index::{BlockInfo, Index};
use super::keys::{KeyTable, hash_of_key, hash_of_log_offset, keys_of};
use super::{BLOCK_LENGTH, Segment, signature};

/// If a block has fewer bytes of records per key than this, its keys are left out of the key table, and every search by
/// key has to read the block. Otherwise messages with very many keys could make the table, which is sorted in memory,
/// larger than the records.
const MIN_BYTES_PER_KEY: usize = 24;

/// Packs records into a segment. It keeps one block and the key table in memory, and does no I/O.
pub struct SegmentWriter {
    topic: String,
    segment: Segment,
    blocks: Vec<BlockInfo>,
    keys: KeyTable,
    /// The block that is being filled, with its records and the hashes of their keys.
    open_block: Option<BlockInfo>,
    block_records: Vec<u8>,
    block_key_hashes: Vec<u32>,
    /// The output buffer of the compression, reused for each block.
    scratch: Vec<u8>,
    /// Encoded output that `take` has not returned yet.
    out: Vec<u8>,
    taken_bytes: u64,
}

impl SegmentWriter {
    /// Creates a writer for the records of a topic that begin in a range of the commit log.
    #[must_use]
    pub fn new(topic: &str, log_range: Range<i64>, upload_id: u64) -> Self {
        Self {
            topic: topic.to_owned(),
            segment: Segment {
                from: log_range.start,
                to: log_range.end,
                upload_id,
                ..Segment::default()
            },
            blocks: Vec::new(),
            keys: KeyTable::default(),
            open_block: None,
            block_records: Vec::new(),
            block_key_hashes: Vec::new(),
            scratch: Vec::new(),
            out: signature(),
            taken_bytes: 0,
        }
    }

    /// The segment's object name in the archive.
    #[must_use]
    pub fn name(&self) -> String {
        self.segment.name(&self.topic)
    }

    /// Adds a record. Records must be sorted by queue id, then by queue offset. On error the writer is unchanged.
    pub fn push(&mut self, record: &[u8]) -> io::Result<()> {
        let record = RecordRef::parse_slice(record)
            .map_err(|error| self.invalid_record(&error.to_string()))?;
        self.validate_record(&record)?;
        let is_full = self.block_records.len() + record.size() > BLOCK_LENGTH;
        if is_full
            || self
                .open_block
                .is_some_and(|open_block| open_block.queue_id != record.queue_id())
        {
            self.close_block();
        }
        let stored_ms = record.store_timestamp();
        let open_block = self.open_block.get_or_insert_with(|| BlockInfo {
            queue_id: record.queue_id(),
            first_offset: record.queue_offset(),
            first_log_offset: record.physical_offset(),
            first_ms: stored_ms,
            last_ms: stored_ms,
            ..BlockInfo::default()
        });
        open_block.end_offset = record.queue_offset() + 1;
        open_block.last_log_offset = record.physical_offset();
        open_block.first_ms = open_block.first_ms.min(stored_ms);
        open_block.last_ms = open_block.last_ms.max(stored_ms);
        open_block.count += 1;
        self.block_records.extend_from_slice(record.raw());
        self.block_key_hashes
            .push(hash_of_log_offset(record.physical_offset()));
        self.block_key_hashes
            .extend(keys_of(&record).map(hash_of_key));
        Ok(())
    }

    /// Removes and returns the output encoded since the last call.
    pub fn take(&mut self) -> Bytes {
        self.taken_bytes += self.out.len() as u64;
        mem::take(&mut self.out).into()
    }

    /// Returns the remaining bytes and the segment's metadata. `ends` must have the id and the next offset of each of
    /// the topic's archived queues, even of those without a record in this segment, because readers binary-search the
    /// segments by these offsets.
    #[must_use]
    pub fn finish(mut self, ends: &[(i32, i64)]) -> (Bytes, Segment) {
        self.close_block();
        let mut ends: BTreeMap<i32, i64> = ends.iter().copied().collect();
        for block in &self.blocks {
            let end = ends.entry(block.queue_id).or_default();
            *end = block.end_offset.max(*end);
        }
        let index = Index {
            name: self.name(),
            queue_ends: ends.into_iter().collect(),
            blocks: self.blocks,
            pages: self.keys.encode(self.taken_bytes, &mut self.out),
        };
        let encoded_index = index.encode();
        self.out.extend_from_slice(&encoded_index);
        let (first_ms, last_ms) = index.time_range();
        let segment = Segment {
            first_ms,
            last_ms,
            length: self.taken_bytes + self.out.len() as u64,
            index_length: encoded_index.len() as u32,
            ..self.segment
        };
        (self.out.into(), segment)
    }

    fn validate_record(&self, record: &RecordRef<'_>) -> io::Result<()> {
        let log_offset = record.physical_offset();
        if record.topic() != self.topic
            || !(self.segment.from..self.segment.to).contains(&log_offset)
        {
            return Err(self.invalid_record(&format!(
                "the one at {log_offset} of {} belongs to another segment",
                record.topic()
            )));
        }
        let offset = record.queue_offset();
        let comes_after = |open_block: &BlockInfo| {
            (open_block.queue_id, open_block.end_offset) <= (record.queue_id(), offset)
        };
        if !(0..i64::MAX).contains(&offset) || !self.open_block.as_ref().is_none_or(comes_after) {
            return Err(self.invalid_record(&format!("the one at {log_offset} is out of order")));
        }
        Ok(())
    }

    fn invalid_record(&self, why: &str) -> io::Error {
        let text = format!("cannot add a record to {}: {why}", self.name());
        io::Error::new(io::ErrorKind::InvalidInput, text)
    }

    fn close_block(&mut self) {
        let Some(open_block) = self.open_block.take() else {
            return;
        };
        let max_length = lz4_flex::block::get_maximum_output_size(self.block_records.len());
        self.scratch.resize(max_length.max(self.scratch.len()), 0);
        let compressed_length =
            lz4_flex::block::compress_into(&self.block_records, &mut self.scratch)
                .expect("there is room for the worst case");
        let compressed = &self.scratch[..compressed_length];
        let keys_omitted =
            self.block_key_hashes.len() * MIN_BYTES_PER_KEY > self.block_records.len();
        if !keys_omitted {
            self.keys.add(&self.block_key_hashes, self.blocks.len());
        }
        self.blocks.push(BlockInfo {
            length: self.block_records.len() as u32,
            compressed_length: compressed_length as u32,
            checksum: crc32fast::hash(compressed),
            keys_omitted,
            position: self.taken_bytes + self.out.len() as u64,
            ..open_block
        });
        self.out.extend_from_slice(compressed);
        self.block_records.clear();
        self.block_key_hashes.clear();
    }
}
