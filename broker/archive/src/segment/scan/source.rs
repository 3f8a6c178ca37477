//! The records of one segment, one queue at a time.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::Listed;
use crate::segment::check::Chunks;
use crate::segment::index::Trailer;
use crate::segment::{Block, BlockInfo, Entry, Index, Segment};
use crate::storage::Storage;

pub(super) struct Source {
    pub(super) segment: Segment,
    pub(super) index: Index,
    chunks: Chunks,
    /// The selected log offsets, and the numbers of their blocks that are not read yet.
    log: Range<i64>,
    unread: Range<usize>,
    block: Option<Block>,
    /// The queue offset from which `block` is not taken yet.
    offset: i64,
    has_failed: bool,
}

impl Source {
    pub(super) async fn open(whole: &Storage, listed: &Listed) -> io::Result<Self> {
        let place = listed.folder.place_of_set(whole);
        let mut segment = listed.segment;
        let name = segment.name(&listed.folder.topic);
        let trailer = Trailer::read(&place, &name, segment.length).await?;
        segment.index_length = trailer.index_length;
        Ok(Self {
            index: Index::read(&place, &name, &segment).await?,
            chunks: Chunks::new(&place, &name, &segment),
            segment,
            log: 0..0,
            unread: 0..0,
            block: None,
            offset: 0,
            has_failed: false,
        })
    }

    /// Turns to the records of a queue in a range of the log.
    pub(super) fn select(&mut self, queue_id: i32, log: Range<i64>) {
        let numbers = self.index.blocks_from(queue_id, 0);
        let blocks = &self.index.blocks[numbers.clone()];
        let first = blocks.partition_point(|block| block.last_at < log.start);
        let end = blocks.partition_point(|block| block.first_at < log.end);
        self.unread = numbers.start + first..numbers.start + end;
        self.log = log;
        self.block = None;
    }

    /// The block that must be loaded next, if the present one is used up.
    pub(super) fn next_block(&mut self) -> Option<BlockInfo> {
        if self.has_failed || self.peek().is_some() {
            return None;
        }
        self.unread.next().map(|number| self.index.blocks[number])
    }

    pub(super) async fn load(&mut self, info: &BlockInfo) -> io::Result<()> {
        let packed = self.chunks.read(info.range()).await;
        let packed = packed.inspect_err(|_| self.has_failed = true)?;
        let block = Block::unpack(info, &packed).map_err(|how| self.chunks.damaged(&how))?;
        let mut entries = block.entries_from(0).iter();
        let first = entries.find(|entry| entry.log_offset >= self.log.start);
        self.offset = first.map_or(info.next, |entry| entry.offset);
        self.block = Some(block);
        Ok(())
    }

    pub(super) fn peek(&self) -> Option<Entry> {
        let entry = *self.block.as_ref()?.entries_from(self.offset).first()?;
        (entry.log_offset < self.log.end).then_some(entry)
    }

    pub(super) fn peek_record(&self) -> Option<Bytes> {
        Some(self.block.as_ref()?.record(&self.peek()?))
    }

    /// Moves past the next record if it has these bytes, which include its offsets and its store time.
    pub(super) fn skip_if_equal(&mut self, entry: &Entry, record: &Bytes) {
        if self.peek_record().as_ref() == Some(record) {
            self.offset = entry.offset + 1;
        }
    }
}
