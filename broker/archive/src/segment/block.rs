//! Verifies and decompresses a block, and looks up its records.

use bytes::Bytes;
use minimq_protocol::message::RecordRef;

use super::index::BlockInfo;

/// One record of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The record's queue offset.
    pub offset: i64,
    /// The record's original commit log offset.
    pub log_offset: i64,
    /// The record's store time.
    pub stored_ms: i64,
    length: u32,
    start_in_block: u32,
}

/// One or more records, sorted by queue offset. An offset is absent if its message was missing or damaged when the
/// block was written.
#[derive(Debug)]
pub struct Block {
    records: Bytes,
    entries: Vec<Entry>,
}

impl Block {
    /// Verifies and decompresses a block. The error describes the damage.
    pub(crate) fn decompress(info: &BlockInfo, compressed: &[u8]) -> Result<Self, String> {
        let damaged = |how| {
            format!(
                "the block with the offsets {} to {} of queue {} {how}",
                info.first_offset,
                info.end_offset - 1,
                info.queue_id
            )
        };
        if crc32fast::hash(compressed) != info.checksum {
            return Err(damaged("does not match its checksum"));
        }
        let records = lz4_flex::block::decompress(compressed, info.length as usize);
        let records = records.map_err(|_| damaged("cannot be unpacked"))?;
        let entries = parse_entries(info, &records)
            .ok_or_else(|| damaged("has other records than the index says"))?;
        Ok(Self {
            records: records.into(),
            entries,
        })
    }

    /// The records at or after a queue offset.
    #[must_use]
    pub fn entries_from(&self, offset: i64) -> &[Entry] {
        &self.entries[self.entries.partition_point(|entry| entry.offset < offset)..]
    }

    /// The bytes of an entry's record, as they were in the commit log. The returned slice keeps the whole block in
    /// memory.
    #[must_use]
    pub fn record(&self, entry: &Entry) -> Bytes {
        self.records
            .slice(entry.start_in_block as usize..(entry.start_in_block + entry.length) as usize)
    }

    pub(crate) fn record_at(&self, log_offset: i64) -> Option<Bytes> {
        let found = self
            .entries
            .binary_search_by_key(&log_offset, |entry| entry.log_offset);
        Some(self.record(&self.entries[found.ok()?]))
    }

    pub(crate) fn memory_size(&self) -> usize {
        self.records.len() + size_of_val(&*self.entries)
    }
}

/// `None` if a record is malformed, or if the records do not match `info`.
fn parse_entries(info: &BlockInfo, records: &[u8]) -> Option<Vec<Entry>> {
    let mut entries = Vec::with_capacity(records.len().min(info.count as usize));
    let mut start = 0;
    while start < records.len() {
        let record = RecordRef::parse_slice(&records[start..]).ok()?;
        if record.queue_id() != info.queue_id {
            return None;
        }
        entries.push(Entry {
            offset: record.queue_offset(),
            log_offset: record.physical_offset(),
            stored_ms: record.store_timestamp(),
            length: record.size() as u32,
            start_in_block: start as u32,
        });
        start += record.size();
    }
    let matches_index = entries.len() == info.count as usize
        && entries.first()?.offset == info.first_offset
        && entries.last()?.offset == info.end_offset - 1
        && entries.is_sorted_by(|entry, next| entry.offset < next.offset);
    matches_index.then_some(entries)
}
