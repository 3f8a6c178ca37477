//! A block: records of one queue, unpacked and checked.

use bytes::Bytes;
use minimq_protocol::message::RecordRef;

use super::index::BlockInfo;

/// One record of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its offset in its queue.
    pub offset: i64,
    /// The offset that it had in the log.
    pub log_offset: i64,
    /// Its store time.
    pub stored_ms: i64,
    length: u32,
    start: u32,
}

/// At least one record, by rising offset. An offset between two of them had no sound message.
#[derive(Debug)]
pub struct Block {
    records: Bytes,
    entries: Vec<Entry>,
}

impl Block {
    /// The error says what is damaged.
    pub(crate) fn unpack(info: &BlockInfo, packed: &[u8]) -> Result<Self, String> {
        let damaged = |how| {
            format!(
                "the block with the offsets {} to {} of queue {} {how}",
                info.first,
                info.next - 1,
                info.queue_id
            )
        };
        if crc32fast::hash(packed) != info.checksum {
            return Err(damaged("does not match its checksum"));
        }
        let records = lz4_flex::block::decompress(packed, info.length as usize);
        let records = records.map_err(|_| damaged("cannot be unpacked"))?;
        let entries = entries_of(info, &records)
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

    /// The bytes of one of its entries, as the log had them. They keep the whole block in memory.
    #[must_use]
    pub fn record(&self, entry: &Entry) -> Bytes {
        self.records
            .slice(entry.start as usize..(entry.start + entry.length) as usize)
    }

    pub(crate) fn record_at(&self, log_offset: i64) -> Option<Bytes> {
        let found = self
            .entries
            .binary_search_by_key(&log_offset, |entry| entry.log_offset);
        Some(self.record(&self.entries[found.ok()?]))
    }

    pub(crate) fn memory(&self) -> usize {
        self.records.len() + size_of_val(&*self.entries)
    }
}

fn entries_of(info: &BlockInfo, records: &[u8]) -> Option<Vec<Entry>> {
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
            start: start as u32,
        });
        start += record.size();
    }
    let fits = entries.len() == info.count as usize
        && entries.first()?.offset == info.first
        && entries.last()?.offset == info.next - 1
        && entries.is_sorted_by(|one, next| one.offset < next.offset);
    fits.then_some(entries)
}
