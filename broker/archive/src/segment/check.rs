//! Uncached operations on one segment: describing it from its index, verifying its checksums, and copying a prefix of
//! it.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::index::{BlockInfo, Index, Trailer};
use super::keys::Page;
use super::{Block, SIGNATURE_LENGTH, Segment, SegmentWriter, signature};
use crate::storage::{Object, Storage};

const CHUNK_LENGTH: u64 = 4 << 20;

/// A segment's metadata, as read from its own index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// The topic of its records.
    pub topic: String,
    /// The segment's log range, length and time range.
    pub segment: Segment,
    /// Each queue's id, and the range of its queue offsets in this segment. The range is empty if the queue has no
    /// record here.
    pub queues: Vec<(i32, Range<i64>)>,
    /// The number of its records.
    pub messages: u64,
}

impl Description {
    fn of(topic: &str, segment: Segment, index: &Index) -> Self {
        let offset_range = |&(queue_id, end): &(i32, i64)| {
            let first_block = index.blocks[index.blocks_from(queue_id, 0)].first();
            (
                queue_id,
                first_block.map_or(end, |block| block.first_offset)..end,
            )
        };
        let (first_ms, last_ms) = index.time_range();
        Self {
            topic: topic.to_owned(),
            segment: Segment {
                first_ms,
                last_ms,
                ..segment
            },
            queues: index.queue_ends.iter().map(offset_range).collect(),
            messages: index
                .blocks
                .iter()
                .map(|block| u64::from(block.count))
                .sum(),
        }
    }
}

/// Describes an object of a storage listing by reading its index. Returns `None` if its name is not a segment's.
pub async fn describe(storage: &Storage, object: &Object) -> io::Result<Option<Description>> {
    let Some((topic, mut segment)) = Segment::of_object(object) else {
        return Ok(None);
    };
    segment.index_length = Trailer::read(storage, &object.name, object.length)
        .await?
        .index_length;
    let index = Index::read(storage, &object.name, &segment).await?;
    Ok(Some(Description::of(topic, segment, &index)))
}

/// Reads and checks every byte of a segment.
pub async fn verify(storage: &Storage, topic: &str, segment: &Segment) -> io::Result<Description> {
    let name = segment.name(topic);
    let index = Index::read(storage, &name, segment).await?;
    let mut chunks = ChunkReader::new(storage, &name, segment);
    if chunks.read(0..SIGNATURE_LENGTH).await? != signature() {
        return Err(storage.damage_error(&name, "it does not begin as a segment does"));
    }
    for &block in &index.blocks {
        chunks.read_block(block).await?;
    }
    for page in &index.pages {
        Page::parse(page, chunks.read(page.range()).await?)
            .map_err(|reason| storage.damage_error(&name, reason))?;
    }
    Ok(Description::of(topic, *segment, &index))
}

/// Builds a new segment from the records of `original` below `end_log_offset`. Returns its bytes and its metadata.
pub async fn copy_prefix(
    storage: &Storage,
    original: &Description,
    end_log_offset: i64,
    upload_id: u64,
) -> io::Result<(Bytes, Segment)> {
    let Description { topic, segment, .. } = original;
    let name = segment.name(topic);
    let index = Index::read(storage, &name, segment).await?;
    let mut chunks = ChunkReader::new(storage, &name, segment);
    let mut writer = SegmentWriter::new(topic, segment.from..end_log_offset, upload_id);
    for &info in &index.blocks {
        let block = chunks.read_block(info).await?;
        for entry in block.entries_from(0) {
            if entry.log_offset < end_log_offset {
                writer.push(&block.record(entry))?;
            }
        }
    }
    // If a queue has no record in the copy, it ends at the offset at which it starts in the original.
    let starts = original
        .queues
        .iter()
        .map(|(id, offsets)| (*id, offsets.start));
    Ok(writer.finish(&Vec::from_iter(starts)))
}

/// Reads nearby ranges of an object with few requests.
pub(super) struct ChunkReader {
    storage: Storage,
    name: String,
    /// The length of the whole object.
    length: u64,
    /// The last bytes that were read, and where they begin in the object.
    bytes: Bytes,
    start: u64,
}

impl ChunkReader {
    pub(super) fn new(storage: &Storage, name: &str, segment: &Segment) -> Self {
        Self {
            storage: storage.clone(),
            name: name.to_owned(),
            length: segment.length,
            bytes: Bytes::new(),
            start: 0,
        }
    }

    async fn read_block(&mut self, info: BlockInfo) -> io::Result<Block> {
        let compressed = self.read(info.range()).await?;
        let decompressed = self
            .storage
            .compute(move || Block::decompress(&info, &compressed));
        decompressed
            .await?
            .map_err(|reason| self.damage_error(&reason))
    }

    pub(super) fn damage_error(&self, reason: &str) -> io::Error {
        self.storage.damage_error(&self.name, reason)
    }

    pub(super) async fn read(&mut self, range: Range<u64>) -> io::Result<Bytes> {
        if range.start < self.start || range.end > self.start + self.bytes.len() as u64 {
            let end = (range.start + CHUNK_LENGTH).min(self.length).max(range.end);
            // Free the old chunk before the next one is allocated.
            self.bytes = Bytes::new();
            self.bytes = self.storage.read(&self.name, range.start..end).await?;
            self.start = range.start;
        }
        let within = (range.start - self.start) as usize..(range.end - self.start) as usize;
        Ok(self.bytes.slice(within))
    }
}
