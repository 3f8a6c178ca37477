//! Uploads again what the archive has lost and the log still has.

use std::ops::Range;
use std::sync::Arc;

use minimq_archive::Segment;
use minimq_store::PhysicalOffset;

use crate::base::Refusal;
use crate::state::ArchiveEdit;

use super::losses::{count, loss_edits, lost_among};
use super::relist::{precedes, widen};
use super::{Archiver, write_edits};

impl Archiver {
    /// Fills the gaps between a topic's segments, and replaces the `lost` ones. The caller has the turn.
    pub(super) async fn refill(
        self: &Arc<Self>,
        topic: &str,
        lost: &[Segment],
    ) -> Result<(), Refusal> {
        let entry = self.entry(topic);
        let floor = self.log.tables().floors.below(topic);
        let restored = entry.restored.map_or(0, |log| log.end);
        let local = floor.max(restored).max(self.store.log().min_offset().get())..self.log.end();
        let mut position = local.start;
        let mut previous = None;
        for segment in &entry.segments[entry
            .segments
            .partition_point(|segment| segment.to <= local.start)..]
        {
            while position < segment.from
                && let Some(added) = self
                    .upload_again(topic, position..segment.from, None)
                    .await?
            {
                position = added.to;
                previous = Some(added);
            }
            // Readers bisect by the ends of all queues, and a segment that was built across a gap may have stale ones.
            let is_stale = match previous.take() {
                Some(previous) => {
                    let earlier = self.queues_of(topic, &previous).await?;
                    let later = self.queues_of(topic, segment).await?;
                    !precedes(&earlier, &later)
                        || earlier
                            .iter()
                            .any(|(id, offsets)| offsets.end > 0 && !later.contains_key(id))
                }
                None => false,
            };
            let log = segment.from.max(floor)..segment.to;
            if (is_stale || lost.contains(segment))
                && local.start <= log.start
                && log.end <= local.end
            {
                previous = self.upload_again(topic, log, Some(*segment)).await?;
            }
            position = segment.to;
        }
        Ok(())
    }

    /// Uploads and lists the first segment of a part of the log. A replacement takes the whole part, or nothing.
    async fn upload_again(
        self: &Arc<Self>,
        topic: &str,
        log: Range<i64>,
        replaced: Option<Segment>,
    ) -> Result<Option<Segment>, Refusal> {
        let max_bytes = replaced.map_or(self.config.get().archive.segment_bytes.0 as usize, |_| {
            usize::MAX
        });
        let start = PhysicalOffset(log.start);
        let name = topic.to_owned();
        let built = self
            .blocking(move |archiver| archiver.build(&name, log, max_bytes))
            .await?;
        let Some(built) = built.filter(|built| {
            replaced.is_none_or(|old| built.damaged.is_empty() && built.log.end == old.to)
        }) else {
            return Ok(None);
        };
        let Some(segment) = built.segment else {
            return Ok(None);
        };
        self.check_owner().await?;
        self.store_object(&segment.name(topic), built.parts).await?;
        self.check_owner().await?;
        let topic = topic.to_owned();
        self.blocking(move |archiver| {
            let mut writer = archiver.log.writer()?;
            let store = &archiver.store;
            if store.is_deleted(&topic, PhysicalOffset(segment.from))
                || start < store.log().min_offset()
            {
                return Ok(None);
            }
            let mut entry = archiver.entry(&topic);
            let regained = lost_among(&entry.losses, &built.queues);
            let total = entry.lost - count(&regained) + count(&built.damaged);
            widen(&mut entry.queues, built.queues);
            let edits = [
                ArchiveEdit::Retired(Vec::from_iter(replaced)),
                ArchiveEdit::Queues(entry.queues.into_iter().collect()),
                ArchiveEdit::Added(vec![segment]),
            ];
            let edits = edits
                .into_iter()
                .chain(regained.into_iter().map(ArchiveEdit::Regained))
                .chain(loss_edits(&built.damaged, entry.skipped_to, total));
            write_edits(&mut writer, &topic, edits)?;
            tracing::warn!(
                object = segment.name(&topic),
                "messages that the archive lacked are uploaded again"
            );
            Ok(Some(segment))
        })
        .await
    }
}
