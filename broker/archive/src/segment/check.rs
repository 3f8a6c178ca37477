//! Reads a segment past the caches: to list it or its beginning again, or to verify it.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::index::{BlockInfo, Index, Trailer};
use super::keys::Page;
use super::{Block, SIGNATURE_LENGTH, Segment, SegmentWriter, signature};
use crate::storage::{Object, Storage};

/// So many bytes are read with one request.
const CHUNK_LENGTH: u64 = 4 << 20;

/// What a segment says about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// The topic of its records.
    pub topic: String,
    /// Its entry for the broker's list.
    pub segment: Segment,
    /// The id of each queue, with its first and its next offset. The range is empty if the queue has no record here.
    pub queues: Vec<(i32, Range<i64>)>,
    /// The number of its records.
    pub messages: u64,
}

impl Description {
    fn of(topic: &str, segment: Segment, index: &Index) -> Self {
        let offsets = |&(queue_id, end): &(i32, i64)| {
            let first = index.blocks[index.blocks_from(queue_id, 0)].first();
            (queue_id, first.map_or(end, |block| block.first)..end)
        };
        let (first_ms, last_ms) = index.times();
        Self {
            topic: topic.to_owned(),
            segment: Segment {
                first_ms,
                last_ms,
                ..segment
            },
            queues: index.ends.iter().map(offsets).collect(),
            messages: index
                .blocks
                .iter()
                .map(|block| u64::from(block.count))
                .sum(),
        }
    }
}

/// Reads the index of a listed object. `None`: its name is not that of a segment.
pub async fn describe(place: &Storage, object: &Object) -> io::Result<Option<Description>> {
    let Some((topic, mut segment)) = Segment::of_object(object) else {
        return Ok(None);
    };
    segment.index_length = Trailer::read(place, &object.name, object.length)
        .await?
        .index_length;
    let index = Index::read(place, &object.name, &segment).await?;
    Ok(Some(Description::of(topic, segment, &index)))
}

/// Reads and checks every byte of a segment.
pub async fn verify(place: &Storage, topic: &str, segment: &Segment) -> io::Result<Description> {
    let name = segment.name(topic);
    let index = Index::read(place, &name, segment).await?;
    let mut chunks = Chunks::new(place, &name, segment);
    if chunks.read(0..SIGNATURE_LENGTH).await? != signature() {
        return Err(place.corruption_error(&name, "it does not begin as a segment does"));
    }
    for &block in &index.blocks {
        chunks.next_block(block).await?;
    }
    for page in &index.pages {
        Page::parse(page, chunks.read(page.range()).await?)
            .map_err(|how| place.corruption_error(&name, how))?;
    }
    Ok(Description::of(topic, *segment, &index))
}

/// Makes a segment with this mark of the records that another one has below a log offset.
pub async fn copy_beginning(
    place: &Storage,
    whole: &Description,
    below: i64,
    mark: u64,
) -> io::Result<(Bytes, Segment)> {
    let Description { topic, segment, .. } = whole;
    let name = segment.name(topic);
    let index = Index::read(place, &name, segment).await?;
    let mut chunks = Chunks::new(place, &name, segment);
    let mut writer = SegmentWriter::new(topic, segment.from..below, mark);
    for &info in &index.blocks {
        let block = chunks.next_block(info).await?;
        for entry in block.entries_from(0) {
            if entry.log_offset < below {
                writer.push(&block.record(entry))?;
            }
        }
    }
    // A queue without a record in the copy ends where it begins in the original.
    let starts = whole
        .queues
        .iter()
        .map(|(id, offsets)| (*id, offsets.start));
    Ok(writer.finish(&Vec::from_iter(starts)))
}

/// Reads nearby ranges of an object with few requests.
pub(super) struct Chunks {
    place: Storage,
    name: String,
    length: u64,
    /// The last bytes that were read, and where they begin in the object.
    bytes: Bytes,
    start: u64,
}

impl Chunks {
    pub(super) fn new(place: &Storage, name: &str, segment: &Segment) -> Self {
        Self {
            place: place.clone(),
            name: name.to_owned(),
            length: segment.length,
            bytes: Bytes::new(),
            start: 0,
        }
    }

    async fn next_block(&mut self, info: BlockInfo) -> io::Result<Block> {
        let packed = self.read(info.range()).await?;
        let unpacked = self.place.compute(move || Block::unpack(&info, &packed));
        unpacked.await?.map_err(|how| self.damaged(&how))
    }

    pub(super) fn damaged(&self, how: &str) -> io::Error {
        self.place.corruption_error(&self.name, how)
    }

    pub(super) async fn read(&mut self, range: Range<u64>) -> io::Result<Bytes> {
        if range.start < self.start || range.end > self.start + self.bytes.len() as u64 {
            let end = (range.start + CHUNK_LENGTH).min(self.length).max(range.end);
            self.bytes = Bytes::new();
            self.bytes = self.place.read(&self.name, range.start..end).await?;
            self.start = range.start;
        }
        let within = (range.start - self.start) as usize..(range.end - self.start) as usize;
        Ok(self.bytes.slice(within))
    }
}
