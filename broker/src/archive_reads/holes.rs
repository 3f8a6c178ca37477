//! A hole is a range of queue offsets that no listed segment has, and whose loss is not counted. Readers stop at it.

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
    pub(super) async fn unless_in_hole(
        &self,
        topic: &str,
        at: Hole,
        read: impl Future<Output = io::Result<Option<Arc<Block>>>>,
    ) -> io::Result<Option<Arc<Block>>> {
        let is_archived = at.offset < self.offsets(topic, at.queue_id).end;
        let block = if is_archived { read.await? } else { None };
        let first = block
            .as_ref()
            .and_then(|block| block.entries_from(0).first());
        if first.is_none_or(|first| first.offset > at.offset) && self.is_hole(topic, at).await? {
            return Err(io::Error::new(io::ErrorKind::NotFound, at.explain(topic)));
        }
        Ok(block)
    }

    /// Checks an offset that the archive should have, and updates [`Self::holes`].
    pub(crate) async fn is_hole(&self, topic: &str, at: Hole) -> io::Result<bool> {
        let is_hole = self.is_uncounted_gap(topic, at).await?;
        let mut holes = self.holes.lock();
        if is_hole {
            holes.insert(topic.to_owned(), at);
        } else if holes.get(topic) == Some(&at) {
            holes.remove(topic);
        }
        Ok(is_hole)
    }

    /// One hole of each topic in which some were met.
    pub(crate) fn holes(&self) -> BTreeMap<String, Hole> {
        self.holes.lock().clone()
    }

    async fn is_uncounted_gap(&self, name: &str, at: Hole) -> io::Result<bool> {
        let entry = self.archived.look(name, Clone::clone).unwrap_or_default();
        let offsets = self.offsets(name, at.queue_id);
        let offset = entry.losses.skip_lost(at.queue_id, at.offset);
        let goes_on_in_log = offset >= offsets.end && (entry.hours == 0 || offset > at.offset);
        if goes_on_in_log || offsets.is_empty() || at.offset < offsets.start {
            return Ok(false);
        }
        let topic = self.live(name, &entry.segments);
        if entry.unlocated_losses() > 0 {
            return self
                .is_beyond_count(topic, &entry, Hole { offset, ..at })
                .await;
        }
        Ok(self
            .reader()?
            .gap_at(topic, at.queue_id, offset)
            .await?
            .is_some())
    }

    /// Whether an offset lies in a gap that the losses without known offsets cannot explain.
    async fn is_beyond_count(
        &self,
        topic: Topic<'_>,
        entry: &ArchivedTopic,
        at: Hole,
    ) -> io::Result<bool> {
        if topic
            .segments
            .last()
            .is_none_or(|last| last.to < entry.skipped_to)
        {
            return Ok(false);
        }
        let reader = self.reader()?;
        match reader.gap_at(topic, at.queue_id, at.offset).await? {
            None => Ok(false),
            Some(Gap::After(end)) if (1..=end).contains(&entry.skipped_to) => Ok(true),
            Some(_) => {
                let block = reader.block_from(topic, at.queue_id, at.offset).await?;
                let next = block.and_then(|block| Some(block.entries_from(0).first()?.offset));
                Ok(next.map_or(entry.skipped_to == 0, |next| {
                    entry.losses.count_not_lost(at.queue_id, at.offset..next)
                        > entry.unlocated_losses()
                }))
            }
        }
    }
}
