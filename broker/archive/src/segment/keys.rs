//! The key table of a segment.

use std::ops::Range;

use bytes::{BufMut, Bytes};
use minimq_protocol::message::RecordRef;
use minimq_protocol::message::properties::name;

/// Bytes of one table entry: a 32-bit hash and a 32-bit block number.
pub(super) const KEY_ENTRY_LENGTH: usize = 8;
/// Upper bound on the average number of entries in a page.
const PAGE_ENTRIES: usize = 4096;

pub(crate) fn hash_of_key(key: &[u8]) -> u32 {
    crc32fast::hash(key)
}

pub(crate) fn hash_of_log_offset(log_offset: i64) -> u32 {
    crc32fast::hash(&log_offset.to_be_bytes())
}

/// A record's keys: its unique id and the words of its `KEYS` property, as in the local store's key index.
pub(crate) fn keys_of<'a>(record: &'a RecordRef<'_>) -> impl Iterator<Item = &'a [u8]> {
    let mut unique_id = None;
    let mut keys: &[u8] = &[];
    for (property, value) in record.properties().iter_bytes() {
        if property == name::UNIQ_KEY.as_bytes() {
            unique_id = Some(value);
        } else if property == name::KEYS.as_bytes() {
            keys = value;
        }
    }
    let words = keys
        .split(|byte| *byte == b' ')
        .filter(|word| !word.is_empty());
    unique_id.into_iter().chain(words)
}

/// The pages divide the range of hashes evenly, so sorted entries are also in page order.
pub(crate) fn page_of(hash: u32, page_count: usize) -> usize {
    ((u64::from(hash) * page_count as u64) >> 32) as usize
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PageInfo {
    /// The page's byte position in the segment.
    pub(super) position: u64,
    pub(super) entry_count: u32,
    pub(super) checksum: u32,
}

impl PageInfo {
    pub(crate) fn range(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.entry_count) * KEY_ENTRY_LENGTH as u64
    }
}

/// A page of sorted entries whose checksum has been verified.
pub(crate) struct Page(Bytes);

impl Page {
    pub(crate) fn parse(info: &PageInfo, bytes: Bytes) -> Result<Self, &'static str> {
        if crc32fast::hash(&bytes) != info.checksum {
            return Err("its key table does not match its checksum");
        }
        Ok(Self(bytes))
    }

    pub(crate) fn contains(&self, hash: u32, block: usize) -> bool {
        let (entries, _) = self.0.as_chunks::<KEY_ENTRY_LENGTH>();
        entries
            .binary_search(&pack_entry(hash, block).to_be_bytes())
            .is_ok()
    }

    pub(crate) fn memory_size(&self) -> usize {
        self.0.len()
    }
}

fn pack_entry(hash: u32, block: usize) -> u64 {
    (u64::from(hash) << 32) | block as u64
}

#[derive(Default)]
pub(super) struct KeyTable(Vec<u64>);

impl KeyTable {
    pub(super) fn add(&mut self, hashes: &[u32], block: usize) {
        self.0
            .extend(hashes.iter().map(|hash| pack_entry(*hash, block)));
    }

    /// Appends the pages to `out`, and returns their locations. `start` is the position of `out`'s first byte in the
    /// segment.
    pub(super) fn encode(mut self, start: u64, out: &mut Vec<u8>) -> Vec<PageInfo> {
        self.0.sort_unstable();
        self.0.dedup();
        out.reserve(self.0.len() * KEY_ENTRY_LENGTH);
        let page_count = self.0.len().div_ceil(PAGE_ENTRIES).max(1);
        let mut entries = self.0.into_iter().peekable();
        let page_of_entry = |entry: u64| page_of((entry >> 32) as u32, page_count);
        let encode_page = |page_number: usize| {
            let from = out.len();
            while let Some(entry) = entries.next_if(|entry| page_of_entry(*entry) == page_number) {
                out.put_u64(entry);
            }
            PageInfo {
                position: start + from as u64,
                entry_count: ((out.len() - from) / KEY_ENTRY_LENGTH) as u32,
                checksum: crc32fast::hash(&out[from..]),
            }
        };
        (0..page_count).map(encode_page).collect()
    }
}
