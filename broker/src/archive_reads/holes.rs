//! Detects holes in the archive. Readers get an error at a hole, so that no message is skipped silently.
//!
//! Losses are normally recorded with their queue offsets, so any other gap is a hole. In a topic with unlocated losses,
//! a gap is instead judged by its position and size.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use minimq_archive::{Block, Gap, QueueRange, Topic};
use minimq_store::read::archived::Archive;

use super::ArchiveReads;
use crate::state::ArchivedTopic;

/// A position in a queue: either a known hole, or a position to be checked for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hole {
    pub(crate) queue_id: i32,
    pub(crate) offset: i64,
}

impl Hole {
    pub(crate) fn first_of(range: &QueueRange) -> Self {
        Self {
            queue_id: range.queue_id,
            offset: range.offsets.start,
        }
    }

    pub(crate) fn error_message(self, topic: &str) -> String {
        let Self { queue_id, offset } = self;
        format!(
            "the archive has a hole at offset {offset} of queue {queue_id} of topic {topic}. Put its objects back from \
             a copy if you have one, and run `mqadmin archive adopt -b SET`, which gives up what is still missing"
        )
    }
}

impl ArchiveReads {
    pub(super) async fn read_unless_in_hole(
        &self,
        topic: &str,
        position: Hole,
        read: impl Future<Output = io::Result<Option<Arc<Block>>>>,
    ) -> io::Result<Option<Arc<Block>>> {
        let is_archived = position.offset < self.offsets(topic, position.queue_id).end;
        let block = if is_archived { read.await? } else { None };
        let first_entry = block
            .as_ref()
            .and_then(|block| block.entries_from(0).first());
        // A hole is possible only if the read found no block, or one that begins after the requested offset.
        if first_entry.is_none_or(|entry| entry.offset > position.offset)
            && self.check_and_record_hole(topic, position).await?
        {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                position.error_message(topic),
            ));
        }
        Ok(block)
    }

    /// Returns whether `position` is in a hole, and updates [`Self::holes`], which has the last hole found in each
    /// topic.
    pub(crate) async fn check_and_record_hole(
        &self,
        topic: &str,
        position: Hole,
    ) -> io::Result<bool> {
        let is_hole = self.is_unrecorded_gap(topic, position).await?;
        let mut holes = self.holes.lock();
        if is_hole {
            holes.insert(topic.to_owned(), position);
        } else if holes.get(topic) == Some(&position) {
            holes.remove(topic);
        }
        Ok(is_hole)
    }

    pub(crate) fn holes(&self) -> BTreeMap<String, Hole> {
        self.holes.lock().clone()
    }

    /// Skips any recorded losses at `position`, and returns whether the resulting offset should be in the archive but
    /// is in no segment.
    async fn is_unrecorded_gap(&self, topic_name: &str, position: Hole) -> io::Result<bool> {
        let entry = self
            .archived
            .with_entry(topic_name, Clone::clone)
            .unwrap_or_default();
        let archived_offsets = self.offsets(topic_name, position.queue_id);
        let offset = entry.losses.skip_lost(position.queue_id, position.offset);
        // Even an offset at or beyond the archive's end can be a hole, because messages that have left the local log
        // should be archived. There are two exceptions: archiving is off for the topic (`hours` is 0), or skipping a
        // recorded loss has led to that offset.
        let continues_in_local_log =
            offset >= archived_offsets.end && (entry.hours == 0 || offset > position.offset);
        if continues_in_local_log
            || archived_offsets.is_empty()
            || position.offset < archived_offsets.start
        {
            return Ok(false);
        }
        let topic = self.unexpired(topic_name, &entry.segments);
        if entry.unlocated_losses() > 0 {
            return self
                .exceeds_unlocated_losses(topic, &entry, Hole { offset, ..position })
                .await;
        }
        Ok(self
            .reader()?
            .gap_at(topic, position.queue_id, offset)
            .await?
            .is_some())
    }

    /// For a topic with unlocated losses: whether `position` lies in a gap that those losses cannot explain.
    ///
    /// Two facts are known about those losses: their number, and that they lie below the commit log offset `skipped_to`
    /// (0 if it was not recorded). So a gap is a hole if it begins at or after that offset, or has more messages than
    /// were lost.
    async fn exceeds_unlocated_losses(
        &self,
        topic: Topic<'_>,
        entry: &ArchivedTopic,
        position: Hole,
    ) -> io::Result<bool> {
        // No segment reaches `skipped_to`, so any gap may be one of the losses.
        if topic
            .segments
            .last()
            .is_none_or(|last| last.to < entry.skipped_to)
        {
            return Ok(false);
        }
        let reader = self.reader()?;
        match reader
            .gap_at(topic, position.queue_id, position.offset)
            .await?
        {
            None => Ok(false),
            // The gap begins at or after a recorded `skipped_to`.
            Some(Gap::After(segment_end)) if (1..=segment_end).contains(&entry.skipped_to) => {
                Ok(true)
            }
            Some(_) => {
                // If no message follows the gap, its size is unknown. It then counts as a hole only if no `skipped_to`
                // is recorded that could explain it.
                let block = reader
                    .block_from(topic, position.queue_id, position.offset)
                    .await?;
                let gap_end = block.and_then(|block| Some(block.entries_from(0).first()?.offset));
                Ok(gap_end.map_or(entry.skipped_to == 0, |gap_end| {
                    entry
                        .losses
                        .count_not_lost(position.queue_id, position.offset..gap_end)
                        > entry.unlocated_losses()
                }))
            }
        }
    }
}
