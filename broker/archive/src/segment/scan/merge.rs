//! Goes through the log of one topic, with those segments open that cover the present offset.
//!
//! Segments overlap if an upload was repeated, and then have the same records. They also overlap if a restored broker and its
//! original have both gone on, and then have different records at the same offsets. So only equal bytes make a duplicate.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use super::source::Source;
use super::tally::{Run, Summary, Tally};
use super::{TopicFolder, Visitor};
use crate::segment::{BlockInfo, Segment};
use crate::storage::Storage;

pub(super) struct Merge<'v, V> {
    sources: Vec<Source>,
    /// The messages below this log offset are gone for good.
    start: i64,
    /// The messages below this log offset are done.
    position: i64,
    tally: Tally<'v, V>,
}

impl<'v, V: Visitor> Merge<'v, V> {
    pub(super) async fn begin(
        place: &Storage,
        folder: TopicFolder,
        visitor: &'v mut V,
    ) -> io::Result<Self> {
        let note = folder.note(place).await;
        let mut tally = Tally::new(folder, visitor);
        match note {
            Ok(note) => tally.note = note,
            Err(error) => tally.unreadable(error)?,
        }
        let start = tally.note.gone_below.max(tally.note.purged.below);
        Ok(Self {
            sources: Vec::new(),
            start,
            position: start,
            tally,
        })
    }

    pub(super) async fn add(
        &mut self,
        segment: &Segment,
        source: io::Result<Source>,
    ) -> io::Result<()> {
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
                self.tally.unreadable(error)?;
                self.tally.end_segment(segment, &[]);
            }
        }
        Ok(())
    }

    pub(super) async fn finish(mut self) -> io::Result<Summary> {
        self.advance_to(i64::MAX).await?;
        Ok(self.tally.finish())
    }

    async fn advance_to(&mut self, target: i64) -> io::Result<()> {
        while self.position < target {
            let ends = self.sources.iter().map(|source| source.segment.to);
            let end = ends.fold(target, i64::min);
            let blocks = self.sources.iter().flat_map(|source| &source.index.blocks);
            for queue_id in BTreeSet::from_iter(blocks.map(|block| block.queue_id)) {
                self.visit_queue(queue_id, self.position..end).await?;
            }
            for done in self
                .sources
                .extract_if(.., |source| source.segment.to <= end)
            {
                self.tally.end_segment(&done.segment, &done.index.ends);
            }
            self.position = end;
        }
        Ok(())
    }

    async fn visit_queue(&mut self, queue_id: i32, log: Range<i64>) -> io::Result<()> {
        for source in &mut self.sources {
            source.select(queue_id, log.clone());
        }
        loop {
            self.load_blocks(&log).await?;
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
            self.tally.count(&Run {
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

    /// Gives each source its next record, if it has one.
    async fn load_blocks(&mut self, log: &Range<i64>) -> io::Result<()> {
        let is_in_overlap = self.sources.len() > 1;
        for source in &mut self.sources {
            while let Some(block) = source.next_block() {
                let stored_ms = block.first_ms..=block.last_ms;
                if !is_in_overlap
                    && is_run_within(&block, log)
                    && !self.tally.visitor.wants(stored_ms.clone())
                {
                    self.tally.count(&Run {
                        queue_id: block.queue_id,
                        offsets: block.first..block.next,
                        stored_ms,
                        is_in_overlap,
                    });
                } else if let Err(error) = source.load(&block).await {
                    self.tally.expect(block.queue_id, block.first);
                    self.tally.unreadable(error)?;
                }
            }
        }
        Ok(())
    }
}

/// Whether a block has no hole, and lies in a range of the log.
fn is_run_within(block: &BlockInfo, log: &Range<i64>) -> bool {
    i64::from(block.count) == block.next - block.first
        && log.contains(&block.first_at)
        && log.contains(&block.last_at)
}
