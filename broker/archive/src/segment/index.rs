//! Encodes, parses and validates the index of a segment.

use std::io;
use std::ops::Range;

use bytes::{Buf, BufMut, TryGetError};

use super::keys::{KEY_ENTRY_LENGTH, PageInfo};
use super::{MAGIC, SIGNATURE_LENGTH, Segment, VERSION, signature};
use crate::storage::Storage;

/// The trailer consists of the index's checksum and length, `MAGIC` and `VERSION`.
const TRAILER_LENGTH: usize = 16;
/// Enough for a million blocks. Limits how much is read if the trailer is damaged.
const MAX_INDEX_LENGTH: u32 = 80 << 20;
const FLAG_KEYS_OMITTED: u8 = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlockInfo {
    pub(crate) queue_id: i32,
    /// The queue offset of the first record, and the one after the last.
    pub(crate) first_offset: i64,
    pub(crate) end_offset: i64,
    /// The log offsets of the first and the last record.
    pub(crate) first_log_offset: i64,
    pub(crate) last_log_offset: i64,
    /// The lowest and the highest store time.
    pub(crate) first_ms: i64,
    pub(crate) last_ms: i64,
    pub(crate) count: u32,
    /// The length before compression.
    pub(crate) length: u32,
    pub(crate) compressed_length: u32,
    pub(crate) checksum: u32,
    /// Whether the key table lacks this block's keys, so that every search by key must read the block.
    pub(crate) keys_omitted: bool,
    /// The block's byte position in the object. The index does not store it, since the blocks are contiguous.
    pub(crate) position: u64,
}

impl BlockInfo {
    pub(crate) fn range(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.compressed_length)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.queue_id);
        for number in [
            self.first_offset,
            self.end_offset,
            self.first_log_offset,
            self.last_log_offset,
            self.first_ms,
            self.last_ms,
        ] {
            out.put_i64(number);
        }
        for number in [
            self.count,
            self.length,
            self.compressed_length,
            self.checksum,
        ] {
            out.put_u32(number);
        }
        out.put_u8(if self.keys_omitted {
            FLAG_KEYS_OMITTED
        } else {
            0
        });
    }

    fn parse(bytes: &mut &[u8], position: u64) -> Result<Self, TryGetError> {
        Ok(Self {
            queue_id: bytes.try_get_i32()?,
            first_offset: bytes.try_get_i64()?,
            end_offset: bytes.try_get_i64()?,
            first_log_offset: bytes.try_get_i64()?,
            last_log_offset: bytes.try_get_i64()?,
            first_ms: bytes.try_get_i64()?,
            last_ms: bytes.try_get_i64()?,
            count: bytes.try_get_u32()?,
            length: bytes.try_get_u32()?,
            compressed_length: bytes.try_get_u32()?,
            checksum: bytes.try_get_u32()?,
            keys_omitted: bytes.try_get_u8()? & FLAG_KEYS_OMITTED != 0,
            position,
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The object's name, stored to detect an object that was copied or renamed to another segment's name.
    pub(crate) name: String,
    /// The id and the next offset of each queue, sorted by id.
    pub(crate) queue_ends: Vec<(i32, i64)>,
    /// Sorted by queue id and offset.
    pub(crate) blocks: Vec<BlockInfo>,
    pub(crate) pages: Vec<PageInfo>,
}

impl Index {
    /// The next offset of a queue after this segment, or 0 for an unknown queue.
    pub(crate) fn end_of(&self, queue_id: i32) -> i64 {
        let found = self
            .queue_ends
            .binary_search_by_key(&queue_id, |(id, _)| *id);
        found.map_or(0, |at| self.queue_ends[at].1)
    }

    /// The positions in `blocks` of the queue's blocks that have records at or after `offset`.
    pub(crate) fn blocks_from(&self, queue_id: i32, offset: i64) -> Range<usize> {
        let start = self
            .blocks
            .partition_point(|block| (block.queue_id, block.end_offset) <= (queue_id, offset));
        let end = self
            .blocks
            .partition_point(|block| block.queue_id <= queue_id);
        start..end
    }

    /// Whether this segment has a record of the queue at or before `offset`.
    pub(crate) fn starts_at_or_before(&self, queue_id: i32, offset: i64) -> bool {
        let first = self.blocks[self.blocks_from(queue_id, 0)].first();
        first.is_some_and(|block| block.first_offset <= offset)
    }

    pub(super) fn time_range(&self) -> (i64, i64) {
        let first = self.blocks.iter().map(|block| block.first_ms).min();
        let last = self.blocks.iter().map(|block| block.last_ms).max();
        (first.unwrap_or(0), last.unwrap_or(0))
    }

    pub(crate) fn memory_size(&self) -> usize {
        self.name.len()
            + size_of_val(&*self.queue_ends)
            + size_of_val(&*self.blocks)
            + size_of_val(&*self.pages)
    }

    /// Encodes the index, followed by the trailer.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u32(self.queue_ends.len() as u32);
        for &(queue_id, end) in &self.queue_ends {
            out.put_i32(queue_id);
            out.put_i64(end);
        }
        out.put_u32(self.blocks.len() as u32);
        for block in &self.blocks {
            block.encode(&mut out);
        }
        out.put_u32(self.pages.len() as u32);
        for page in &self.pages {
            out.put_u32(page.entry_count);
            out.put_u32(page.checksum);
        }
        out.put_slice(self.name.as_bytes());
        let length = out.len() + TRAILER_LENGTH;
        out.put_u32(crc32fast::hash(&out));
        out.put_u32(length as u32);
        out.extend(signature());
        out
    }

    pub(crate) async fn read(storage: &Storage, name: &str, segment: &Segment) -> io::Result<Self> {
        let index_start = segment.length.saturating_sub(segment.index_length.into());
        let bytes = storage.read(name, index_start..segment.length).await?;
        let trailer = Trailer::parse(storage, name, &bytes)?;
        let body = &bytes[..bytes.len() - TRAILER_LENGTH];
        if trailer.index_length != segment.index_length || crc32fast::hash(body) != trailer.checksum
        {
            return Err(storage.damage_error(name, "its index does not match its checksum"));
        }
        match Self::parse(body) {
            Ok(index) if index.name != name => {
                Err(storage.damage_error(name, "it has the content of another segment"))
            }
            Ok(index) if index.is_consistent(index_start) => Ok(index),
            _ => Err(storage.damage_error(name, "its index contradicts itself")),
        }
    }

    fn parse(mut bytes: &[u8]) -> Result<Self, TryGetError> {
        let mut index = Self::default();
        for _ in 0..bytes.try_get_u32()? {
            index
                .queue_ends
                .push((bytes.try_get_i32()?, bytes.try_get_i64()?));
        }
        let mut position = SIGNATURE_LENGTH;
        for _ in 0..bytes.try_get_u32()? {
            let block = BlockInfo::parse(&mut bytes, position)?;
            position = block.range().end;
            index.blocks.push(block);
        }
        index.blocks.shrink_to_fit();
        for _ in 0..bytes.try_get_u32()? {
            let entry_count = bytes.try_get_u32()?;
            let checksum = bytes.try_get_u32()?;
            index.pages.push(PageInfo {
                position,
                entry_count,
                checksum,
            });
            position += u64::from(entry_count) * KEY_ENTRY_LENGTH as u64;
        }
        index.name = String::from_utf8_lossy(bytes).into_owned();
        Ok(index)
    }

    /// Whether the entries are sorted and plausible, and the key table ends at `index_start`, the index's byte position
    /// in the object.
    fn is_consistent(&self, index_start: u64) -> bool {
        let is_valid = |block: &BlockInfo| {
            (0..block.end_offset).contains(&block.first_offset)
                && block.end_offset <= self.end_of(block.queue_id)
                // LZ4 cannot compress better than 256 to 1.
                && block.length / 256 <= block.compressed_length
        };
        self.queue_ends
            .is_sorted_by(|previous, next| previous.0 < next.0)
            && self.blocks.is_sorted_by(|previous, next| {
                (previous.queue_id, previous.end_offset) <= (next.queue_id, next.first_offset)
            })
            && self.blocks.iter().all(is_valid)
            && self
                .pages
                .last()
                .is_some_and(|page| page.range().end == index_start)
    }
}

pub(super) struct Trailer {
    checksum: u32,
    pub(super) index_length: u32,
}

impl Trailer {
    pub(super) async fn read(
        storage: &Storage,
        name: &str,
        object_length: u64,
    ) -> io::Result<Self> {
        let start = object_length.saturating_sub(TRAILER_LENGTH as u64);
        Self::parse(
            storage,
            name,
            &storage.read(name, start..object_length).await?,
        )
    }

    fn parse(storage: &Storage, name: &str, bytes: &[u8]) -> io::Result<Self> {
        let no_trailer = || storage.damage_error(name, "it does not end as a segment does");
        let mut bytes = bytes
            .last_chunk::<TRAILER_LENGTH>()
            .ok_or_else(no_trailer)?
            .as_slice();
        let checksum = bytes.get_u32();
        let index_length = bytes.get_u32();
        if bytes.get_u32().to_be_bytes() != MAGIC {
            return Err(no_trailer());
        }
        let version = bytes.get_u32();
        if version != VERSION {
            let text = format!(
                "{storage}/{name} has version {version} of the format, and this release reads version {VERSION}: use \
                 the release that wrote it"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if index_length > MAX_INDEX_LENGTH {
            return Err(no_trailer());
        }
        Ok(Self {
            checksum,
            index_length,
        })
    }
}
