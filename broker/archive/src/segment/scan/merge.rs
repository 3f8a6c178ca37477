//! Merges the segments of one topic for a scan, so that the visitor gets each message once. The merge advances through
//! the log offsets, and keeps a segment open while it covers the current offset.
//!
//! Segments overlap if an upload was repeated, in which case they have the same records. They also overlap if a broker
//! was restored from a backup while the original broker kept running, in which case they have different records at the
//! same offsets. So only byte-identical records count as duplicates.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use super::source::SegmentCursor;
use super::tally::{OffsetRun, Summary, Tally};
use super::{TopicFolder, Visitor};
use crate::segment::{BlockInfo, Segment};
use crate::storage::Storage;

pub(super) struct Merge<'v, V> {
    /// The cursors of the open segments.
    sources: Vec<SegmentCursor>,
    /// The messages below this log offset are purged or being deleted, and are not visited.
    start: i64,
    /// The messages below this log offset have been visited.
    position: i64,
    tally: Tally<'v, V>,
}

impl<'v, V: Visitor> Merge<'v, V> {
    pub(super) async fn begin(
        storage: &Storage,
        folder: TopicFolder,
        visitor: &'v mut V,
    ) -> io::Result<Self> {
        let manifest = folder.read_manifest(storage).await;
        let mut tally = Tally::new(folder, visitor);
        match manifest {
            Ok(manifest) => tally.manifest = manifest,
            Err(error) => tally.record_unreadable(error)?,
        }
        let start = tally.manifest.gone_below.max(tally.manifest.purged.below);
        Ok(Self {
            sources: Vec::new(),
            start,
            position: start,
            tally,
        })
    }

    /// Adds a segment, after visiting all messages before its start. Segments must be added in the order of their start
    /// offsets, which is also the order of their object names.
    pub(super) async fn add(
        &mut self,
        segment: &Segment,
        source: io::Result<SegmentCursor>,
    ) -> io::Result<()> {
        // A segment without a message to visit still counts towards the summary and the progress.
        if segment.to <= self.start {
            self.tally.end_segment(segment, &[]);
            return Ok(());
        }
        if segment.from.max(self.start) < self.position {
            return Err(io::Error::other(
                "the provider does not list objects in the order of their names: copy the archive to a folder",
            ));
        }
        self.advance_to(segment.from).await?;
        match source {
            Ok(source) => self.sources.push(source),
            Err(error) => {
                self.tally.record_unreadable(error)?;
                self.tally.end_segment(segment, &[]);
            }
        }
        Ok(())
    }

    pub(super) async fn finish(mut self) -> io::Result<Summary> {
        self.advance_to(i64::MAX).await?;
        Ok(self.tally.finish())
    }

    /// Visits all messages below the log offset `target`, in steps that stop at the nearest end of an open segment.
    async fn advance_to(&mut self, target: i64) -> io::Result<()> {
        while self.position < target {
            let segment_ends = self.sources.iter().map(|source| source.segment.to);
            let step_end = segment_ends.fold(target, i64::min);
            let blocks = self.sources.iter().flat_map(|source| &source.index.blocks);
            for queue_id in BTreeSet::from_iter(blocks.map(|block| block.queue_id)) {
                self.visit_queue(queue_id, self.position..step_end).await?;
            }
            for done in self
                .sources
                .extract_if(.., |source| source.segment.to <= step_end)
            {
                self.tally
                    .end_segment(&done.segment, &done.index.queue_ends);
            }
            self.position = step_end;
        }
        Ok(())
    }

    /// Visits a queue's records in `log_range` in log order, merging the sources and skipping duplicates.
    async fn visit_queue(&mut self, queue_id: i32, log_range: Range<i64>) -> io::Result<()> {
        for source in &mut self.sources {
            source.select(queue_id, log_range.clone());
        }
        loop {
            self.load_blocks(&log_range).await?;
            let heads = self
                .sources
                .iter()
                .filter_map(|source| source.peek().zip(source.peek_record()));
            let Some((entry, record)) = heads.min_by_key(|(entry, _)| entry.log_offset) else {
                return Ok(());
            };
            for source in &mut self.sources {
                source.skip_if_equal(&entry, &record);
            }
            let stored_ms = entry.stored_ms..=entry.stored_ms;
            self.tally.count_run(&OffsetRun {
                queue_id,
                offsets: entry.offset..entry.offset + 1,
                stored_ms: stored_ms.clone(),
                is_in_overlap: self.sources.len() > 1,
            });
            if self.tally.visitor.wants(stored_ms) {
                self.tally
                    .visitor
                    .message(&self.tally.summary.folder, record)?;
            }
        }
    }

    /// Loads blocks until each source has a next record or is exhausted. A block that the visitor does not want is
    /// counted without being read, if its index entry gives an exact count.
    async fn load_blocks(&mut self, log_range: &Range<i64>) -> io::Result<()> {
        let is_in_overlap = self.sources.len() > 1;
        for source in &mut self.sources {
            while let Some(block) = source.next_block() {
                let stored_ms = block.first_ms..=block.last_ms;
                if !is_in_overlap
                    && is_contiguous_within(&block, log_range)
                    && !self.tally.visitor.wants(stored_ms.clone())
                {
                    self.tally.count_run(&OffsetRun {
                        queue_id: block.queue_id,
                        offsets: block.first_offset..block.end_offset,
                        stored_ms,
                        is_in_overlap,
                    });
                } else if let Err(error) = source.load(&block).await {
                    // If the unreadable block is the queue's first, `expected_offset` records where the queue begins,
                    // so that the block's offsets are reported as missing.
                    self.tally
                        .expected_offset(block.queue_id, block.first_offset);
                    self.tally.record_unreadable(error)?;
                }
            }
        }
        Ok(())
    }
}

fn is_contiguous_within(block: &BlockInfo, log_range: &Range<i64>) -> bool {
    i64::from(block.count) == block.end_offset - block.first_offset
        && log_range.contains(&block.first_log_offset)
        && log_range.contains(&block.last_log_offset)
}
