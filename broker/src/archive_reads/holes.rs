//! Detects holes in the archive. A hole is a range of queue offsets that is in no segment of the broker's segment list,
//! and is not recorded as lost either. Readers skip recorded losses, but get an error at a hole, so that no message is
//! skipped silently.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use minimq_archive::{Block, Gap, QueueRange, Topic};
use minimq_store::internal::Archive;

use crate::state::ArchivedTopic;

use super::ArchiveReads;

/// An offset in a hole, or one that is to be checked.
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

    pub(crate) fn explain(self, topic: &str) -> String {
        let Self { queue_id, offset } = self;
        format!(
            "the archive has a hole at offset {offset} of queue {queue_id} of topic {topic}. Put its objects back from a copy if you \
             have one, and run `mqadmin archive adopt`, which gives up what is still missing"
        )
    }
}

impl ArchiveReads {
    /// Awaits the read of a block, and fails if that would skip a hole.
    pub(super) async fn read_unless_in_hole(
        &self,
        topic: &str,
        position: Hole,
        read: impl Future<Output = io::Result<Option<Arc<Block>>>>,
    ) -> io::Result<Option<Arc<Block>>> {
        let is_archived = position.offset < self.offsets(topic, position.queue_id).end;
        let block = if is_archived { read.await? } else { None };
        let first = block
            .as_ref()
            .and_then(|block| block.entries_from(0).first());
        // A hole is possible only if the read found no block, or one that begins after the requested offset.
        if first.is_none_or(|first| first.offset > position.offset)
            && self.is_hole(topic, position).await?
        {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                position.explain(topic),
            ));
        }
        Ok(block)
    }

    /// Checks an offset that the archive should have, and updates [`Self::holes`].
    pub(crate) async fn is_hole(&self, topic: &str, position: Hole) -> io::Result<bool> {
        let is_hole = self.is_unrecorded_gap(topic, position).await?;
        let mut holes = self.holes.lock();
        if is_hole {
            holes.insert(topic.to_owned(), position);
        } else if holes.get(topic) == Some(&position) {
            holes.remove(topic);
        }
        Ok(is_hole)
    }

    /// The most recently detected hole of each topic that has one.
    pub(crate) fn holes(&self) -> BTreeMap<String, Hole> {
        self.holes.lock().clone()
    }

    /// Whether the first offset from `position` on that is not recorded as lost should be archived, but is in no
    /// segment.
    async fn is_unrecorded_gap(&self, name: &str, position: Hole) -> io::Result<bool> {
        let entry = self.archived.look(name, Clone::clone).unwrap_or_default();
        let offsets = self.offsets(name, position.queue_id);
        let offset = entry.losses.skip_lost(position.queue_id, position.offset);
        // Beyond the archive's end, nothing is missing if the topic is no longer archived (`hours` is 0), or if a
        // recorded loss leads there.
        let continues_in_local_log =
            offset >= offsets.end && (entry.hours == 0 || offset > position.offset);
        if continues_in_local_log || offsets.is_empty() || position.offset < offsets.start {
            return Ok(false);
        }
        let topic = self.unexpired(name, &entry.segments);
        if entry.unlocated_losses() > 0 {
            return self
                .exceeds_recorded_losses(topic, &entry, Hole { offset, ..position })
                .await;
        }
        Ok(self
            .reader()?
            .gap_at(topic, position.queue_id, offset)
            .await?
            .is_some())
    }

    /// For a topic with losses that were recorded only as a count, without offsets: whether `position` lies in a gap
    /// that those losses cannot explain.
    async fn exceeds_recorded_losses(
        &self,
        topic: Topic<'_>,
        entry: &ArchivedTopic,
        position: Hole,
    ) -> io::Result<bool> {
        // `skipped_to` is the log offset below which the recorded losses lie, or 0 if none was recorded. While the
        // segments end before it, attribute any gap to those losses.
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
            // The gap begins after all recorded losses.
            Some(Gap::After(end)) if (1..=end).contains(&entry.skipped_to) => Ok(true),
            Some(_) => {
                // Compare the gap's size with the count of losses. If no message follows, the size is unknown, and any
                // recorded loss may explain the gap.
                let block = reader
                    .block_from(topic, position.queue_id, position.offset)
                    .await?;
                let next = block.and_then(|block| Some(block.entries_from(0).first()?.offset));
                Ok(next.map_or(entry.skipped_to == 0, |next| {
                    entry
                        .losses
                        .count_not_lost(position.queue_id, position.offset..next)
                        > entry.unlocated_losses()
                }))
            }
        }
    }
}
