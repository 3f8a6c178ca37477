//! The index at the end of a segment: where its queues end, and where its blocks and key pages are.

use std::io;
use std::ops::Range;

use bytes::{Buf, BufMut, TryGetError};

use super::keys::{KEY_LENGTH, PageInfo};
use super::{MAGIC, SIGNATURE_LENGTH, Segment, VERSION, signature};
use crate::storage::Storage;

/// Checksum, length of the index, magic and version.
const TRAILER_LENGTH: usize = 16;
/// Enough for a million blocks. Limits what a damaged trailer makes us read.
const LONGEST: u32 = 80 << 20;
/// The flag of a block whose keys are not in the key table.
const UNLISTED: u8 = 1;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BlockInfo {
    pub(crate) queue_id: i32,
    /// The queue offset of the first record, and the one after the last.
    pub(crate) first: i64,
    pub(crate) next: i64,
    /// The log offsets of the first and the last record.
    pub(crate) first_at: i64,
    pub(crate) last_at: i64,
    /// The lowest and the highest store time.
    pub(crate) first_ms: i64,
    pub(crate) last_ms: i64,
    pub(crate) count: u32,
    pub(crate) length: u32,
    pub(crate) packed_length: u32,
    pub(crate) checksum: u32,
    pub(crate) is_unlisted: bool,
    /// Where it begins in the object. It is not stored, since the blocks follow each other.
    pub(crate) position: u64,
}

impl BlockInfo {
    pub(crate) fn range(&self) -> Range<u64> {
        self.position..self.position + u64::from(self.packed_length)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_i32(self.queue_id);
        for number in [
            self.first,
            self.next,
            self.first_at,
            self.last_at,
            self.first_ms,
            self.last_ms,
        ] {
            out.put_i64(number);
        }
        for number in [self.count, self.length, self.packed_length, self.checksum] {
            out.put_u32(number);
        }
        out.put_u8(if self.is_unlisted { UNLISTED } else { 0 });
    }

    fn parse(bytes: &mut &[u8], position: u64) -> Result<Self, TryGetError> {
        Ok(Self {
            queue_id: bytes.try_get_i32()?,
            first: bytes.try_get_i64()?,
            next: bytes.try_get_i64()?,
            first_at: bytes.try_get_i64()?,
            last_at: bytes.try_get_i64()?,
            first_ms: bytes.try_get_i64()?,
            last_ms: bytes.try_get_i64()?,
            count: bytes.try_get_u32()?,
            length: bytes.try_get_u32()?,
            packed_length: bytes.try_get_u32()?,
            checksum: bytes.try_get_u32()?,
            is_unlisted: bytes.try_get_u8()? & UNLISTED != 0,
            position,
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The name of the object, so that one under another name is noticed.
    pub(crate) name: String,
    /// The id and the next offset of each queue, by id.
    pub(crate) ends: Vec<(i32, i64)>,
    /// By queue and offset.
    pub(crate) blocks: Vec<BlockInfo>,
    pub(crate) pages: Vec<PageInfo>,
}

impl Index {
    /// The offset with which a queue goes on after this segment.
    pub(crate) fn end_of(&self, queue_id: i32) -> i64 {
        let found = self.ends.binary_search_by_key(&queue_id, |(id, _)| *id);
        found.map_or(0, |at| self.ends[at].1)
    }

    /// The numbers of a queue's blocks with records at or after an offset.
    pub(crate) fn blocks_from(&self, queue_id: i32, offset: i64) -> Range<usize> {
        let start = self
            .blocks
            .partition_point(|block| (block.queue_id, block.next) <= (queue_id, offset));
        start
            ..self
                .blocks
                .partition_point(|block| block.queue_id <= queue_id)
    }

    /// Whether a queue has a record here at or before an offset.
    pub(crate) fn begins_by(&self, queue_id: i32, offset: i64) -> bool {
        let first = self.blocks[self.blocks_from(queue_id, 0)].first();
        first.is_some_and(|block| block.first <= offset)
    }

    /// The lowest and the highest store time.
    pub(super) fn times(&self) -> (i64, i64) {
        let first = self.blocks.iter().map(|block| block.first_ms).min();
        let last = self.blocks.iter().map(|block| block.last_ms).max();
        (first.unwrap_or(0), last.unwrap_or(0))
    }

    pub(crate) fn memory(&self) -> usize {
        self.name.len()
            + size_of_val(&*self.ends)
            + size_of_val(&*self.blocks)
            + size_of_val(&*self.pages)
    }

    /// With the trailer.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u32(self.ends.len() as u32);
        for &(queue_id, end) in &self.ends {
            out.put_i32(queue_id);
            out.put_i64(end);
        }
        out.put_u32(self.blocks.len() as u32);
        for block in &self.blocks {
            block.encode(&mut out);
        }
        out.put_u32(self.pages.len() as u32);
        for page in &self.pages {
            out.put_u32(page.count);
            out.put_u32(page.checksum);
        }
        out.put_slice(self.name.as_bytes());
        let length = out.len() + TRAILER_LENGTH;
        out.put_u32(crc32fast::hash(&out));
        out.put_u32(length as u32);
        out.extend(signature());
        out
    }

    pub(crate) async fn read(place: &Storage, name: &str, segment: &Segment) -> io::Result<Self> {
        let start = segment.length.saturating_sub(segment.index_length.into());
        let bytes = place.read(name, start..segment.length).await?;
        let trailer = Trailer::parse(place, name, &bytes)?;
        let body = &bytes[..bytes.len() - TRAILER_LENGTH];
        if trailer.index_length != segment.index_length || crc32fast::hash(body) != trailer.checksum
        {
            return Err(place.corruption_error(name, "its index does not match its checksum"));
        }
        match Self::parse(body) {
            Ok(index) if index.name != name => {
                Err(place.corruption_error(name, "it has the content of another segment"))
            }
            Ok(index) if index.is_sound(start) => Ok(index),
            _ => Err(place.corruption_error(name, "its index contradicts itself")),
        }
    }

    fn parse(mut bytes: &[u8]) -> Result<Self, TryGetError> {
        let mut index = Self::default();
        for _ in 0..bytes.try_get_u32()? {
            index
                .ends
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
            let count = bytes.try_get_u32()?;
            let checksum = bytes.try_get_u32()?;
            index.pages.push(PageInfo {
                position,
                count,
                checksum,
            });
            position += u64::from(count) * KEY_LENGTH as u64;
        }
        index.name = String::from_utf8_lossy(bytes).into_owned();
        Ok(index)
    }

    /// Whether searches can rely on this index, which begins at `start` of its object.
    fn is_sound(&self, start: u64) -> bool {
        let fits = |block: &BlockInfo| {
            (0..block.next).contains(&block.first)
                && block.next <= self.end_of(block.queue_id)
                // LZ4 packs no better than this.
                && block.length / 256 <= block.packed_length
        };
        self.ends.is_sorted_by(|one, next| one.0 < next.0)
            && self
                .blocks
                .is_sorted_by(|one, next| (one.queue_id, one.next) <= (next.queue_id, next.first))
            && self.blocks.iter().all(fits)
            && self
                .pages
                .last()
                .is_some_and(|page| page.range().end == start)
    }
}

pub(super) struct Trailer {
    checksum: u32,
    pub(super) index_length: u32,
}

impl Trailer {
    /// Of an object with this length.
    pub(super) async fn read(place: &Storage, name: &str, length: u64) -> io::Result<Self> {
        let start = length.saturating_sub(TRAILER_LENGTH as u64);
        Self::parse(place, name, &place.read(name, start..length).await?)
    }

    /// Of the last bytes of an object.
    fn parse(place: &Storage, name: &str, bytes: &[u8]) -> io::Result<Self> {
        let missing = || place.corruption_error(name, "it does not end as a segment does");
        let mut bytes = bytes
            .last_chunk::<TRAILER_LENGTH>()
            .ok_or_else(missing)?
            .as_slice();
        let checksum = bytes.get_u32();
        let index_length = bytes.get_u32();
        if bytes.get_u32().to_be_bytes() != MAGIC {
            return Err(missing());
        }
        let version = bytes.get_u32();
        if version != VERSION {
            let text = format!(
                "{place}/{name} has version {version} of the format, and this release reads version {VERSION}: use the release that wrote it"
            );
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        if index_length > LONGEST {
            return Err(missing());
        }
        Ok(Self {
            checksum,
            index_length,
        })
    }
}
