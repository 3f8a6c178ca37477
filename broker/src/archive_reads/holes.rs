//! A hole is a range of queue offsets that no listed segment has, and whose loss is not counted. Readers stop at it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use minimq_archive::{Block, Gap};
use minimq_store::internal::Archive;

use super::ArchiveReads;

/// An offset in a hole, or one that is to be checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hole {
    pub(crate) queue_id: i32,
    pub(crate) offset: i64,
}

impl Hole {
    pub(crate) fn explain(self, topic: &str) -> String {
        let Self { queue_id, offset } = self;
        format!(
            "the archive has a hole at offset {offset} of queue {queue_id} of topic {topic}. Put its objects back from a copy if you \
             have one, and run `mqadmin archiveAdopt`, which gives up what is still missing"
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
        let topic = self.live(name, &entry.segments);
        let is_all_counted = topic
            .segments
            .last()
            .is_none_or(|last| last.to < entry.skipped_to);
        let was_never_due = entry.hours == 0 && at.offset >= offsets.end;
        if is_all_counted || was_never_due || offsets.is_empty() || at.offset < offsets.start {
            return Ok(false);
        }
        let reader = self.reader()?;
        let is_uncounted = match reader.gap_at(topic, at.queue_id, at.offset).await? {
            None => false,
            // A floor that has passed a damaged segment does not know where the queues go on.
            Some(Gap::AtStart) => entry.skipped_to == 0 && self.floors.below(name) == 0,
            Some(Gap::After(end)) => entry.skipped_to <= end,
        };
        // `f8771ab` counts damaged records, but does not say where they were.
        if is_uncounted && entry.skipped_to == 0 && entry.lost > 0 {
            let beyond = at.offset + entry.lost;
            let block = reader.block_from(topic, at.queue_id, at.offset).await?;
            let next = block.and_then(|block| Some(block.entries_from(0).first()?.offset));
            return Ok(next.is_none_or(|next| next > beyond));
        }
        Ok(is_uncounted)
    }
}
