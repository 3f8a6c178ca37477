//! A cursor over the records of one segment. It reads one queue at a time, and keeps one decompressed block in memory.
//!
//! Segments may overlap, so a scan merges several cursors. It calls `select` on each, and then repeats:
//!
//! 1. While `next_block` offers a block, `load` it. These are separate calls so that the scan can skip a block without
//!    reading it.
//! 2. `peek` at all cursors, and take the record with the lowest log offset.
//! 3. Pass that record to `skip_if_equal` of every cursor, which advances the record's own cursor and those with a
//!    duplicate.

use std::io;
use std::ops::Range;

use bytes::Bytes;

use super::ListedSegment;
use crate::segment::check::ChunkReader;
use crate::segment::index::Trailer;
use crate::segment::{Block, BlockInfo, Entry, Index, Segment};
use crate::storage::Storage;

pub(super) struct SegmentCursor {
    pub(super) segment: Segment,
    pub(super) index: Index,
    chunks: ChunkReader,
    log_range: Range<i64>,
    /// The positions in `index.blocks` of the selected blocks that are not loaded yet.
    unread_blocks: Range<usize>,
    block: Option<Block>,
    /// The queue offset of the next record to return from `block`.
    next_queue_offset: i64,
    has_failed: bool,
}

impl SegmentCursor {
    pub(super) async fn open(root: &Storage, listed: &ListedSegment) -> io::Result<Self> {
        let storage = listed.folder.storage_of_set(root);
        let mut segment = listed.segment;
        let name = segment.name(&listed.folder.topic);
        let trailer = Trailer::read(&storage, &name, segment.length).await?;
        segment.index_length = trailer.index_length;
        Ok(Self {
            index: Index::read(&storage, &name, &segment).await?,
            chunks: ChunkReader::new(&storage, &name, &segment),
            segment,
            log_range: 0..0,
            unread_blocks: 0..0,
            block: None,
            next_queue_offset: 0,
            has_failed: false,
        })
    }

    pub(super) fn select(&mut self, queue_id: i32, log_range: Range<i64>) {
        let queue_blocks = self.index.blocks_from(queue_id, 0);
        let blocks = &self.index.blocks[queue_blocks.clone()];
        let first = blocks.partition_point(|block| block.last_log_offset < log_range.start);
        let end = blocks.partition_point(|block| block.first_log_offset < log_range.end);
        self.unread_blocks = queue_blocks.start + first..queue_blocks.start + end;
        self.log_range = log_range;
        self.block = None;
    }

    /// Advances to the next selected block, which is skipped unless the caller passes it to `load`. `None` while the
    /// current block has records left, after a read error, or at the end.
    pub(super) fn next_block(&mut self) -> Option<BlockInfo> {
        if self.has_failed || self.peek().is_some() {
            return None;
        }
        self.unread_blocks
            .next()
            .map(|number| self.index.blocks[number])
    }

    /// Reads a block, and moves to its first selected record. After a failed read, the cursor offers no more blocks.
    /// After a failed decompression, it continues with the next block.
    pub(super) async fn load(&mut self, info: &BlockInfo) -> io::Result<()> {
        let compressed = self.chunks.read(info.range()).await;
        let compressed = compressed.inspect_err(|_| self.has_failed = true)?;
        let block = Block::decompress(info, &compressed)
            .map_err(|reason| self.chunks.damage_error(&reason))?;
        let mut entries = block.entries_from(0).iter();
        let first = entries.find(|entry| entry.log_offset >= self.log_range.start);
        self.next_queue_offset = first.map_or(info.end_offset, |entry| entry.offset);
        self.block = Some(block);
        Ok(())
    }

    /// The next selected record. `None` if no block is loaded, or if the block has no selected record left.
    pub(super) fn peek(&self) -> Option<Entry> {
        let entry = *self
            .block
            .as_ref()?
            .entries_from(self.next_queue_offset)
            .first()?;
        (entry.log_offset < self.log_range.end).then_some(entry)
    }

    pub(super) fn peek_record(&self) -> Option<Bytes> {
        Some(self.block.as_ref()?.record(&self.peek()?))
    }

    /// Advances past the next record if it equals `record`, whose entry is `entry`. A record's bytes include the
    /// offsets and the store time, so equal bytes mean the same message.
    pub(super) fn skip_if_equal(&mut self, entry: &Entry, record: &Bytes) {
        if self.peek_record().as_ref() == Some(record) {
            self.next_queue_offset = entry.offset + 1;
        }
    }
}
