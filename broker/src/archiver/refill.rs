//! Rebuilds and uploads missing or damaged segments, as far as the local commit log still has their messages.

use std::ops::Range;
use std::sync::Arc;

use minimq_archive::Segment;
use minimq_store::PhysicalOffset;

use crate::base::Refusal;
use crate::state::ArchiveEdit;

use super::losses::{count_offsets, loss_edits, lost_among};
use super::relist::{precedes, widen_ranges};
use super::{Archiver, write_edits};

impl Archiver {
    /// Archives any messages in the gap before each of a topic's segments, and rebuilds the `faulty` segments, which
    /// are listed but missing or damaged. The caller must hold `write_lock`.
    pub(super) async fn refill(
        self: &Arc<Self>,
        topic: &str,
        faulty: &[Segment],
    ) -> Result<(), Refusal> {
        let entry = self.entry(topic);
        let low_watermark = self.log.tables().low_watermarks.log_offset(topic);
        // Segments can be rebuilt only from the part of the log that is unexpired, still on disk, and indexed by the
        // consume queues. A restore from the archive drops the topic's earlier queue entries.
        let dropped_below = entry.restored.map_or(0, |log_range| log_range.end);
        let rebuildable = low_watermark
            .max(dropped_below)
            .max(self.store.log().min_offset().get())..self.log.end();
        let mut position = rebuildable.start;
        // The segment just uploaded, if it directly precedes the current one.
        let mut previous = None;
        let first_index = entry
            .segments
            .partition_point(|segment| segment.to <= rebuildable.start);
        for segment in &entry.segments[first_index..] {
            // Fill the gap before this segment, which may take several uploads.
            while position < segment.from
                && let Some(added) = self
                    .rebuild_segment(topic, position..segment.from, None)
                    .await?
            {
                position = added.to;
                previous = Some(added);
            }
            // Readers binary-search the segments by the queue end offsets that each one stores. If this segment was
            // built while its predecessor was missing, it may omit a queue, or contradict the predecessor just
            // uploaded. It must then be rebuilt too.
            let is_stale = match previous.take() {
                Some(previous) => {
                    let earlier_queues = self.queues_of(topic, &previous).await?;
                    let later_queues = self.queues_of(topic, segment).await?;
                    let omits_queue = || {
                        earlier_queues
                            .iter()
                            .any(|(id, offsets)| offsets.end > 0 && !later_queues.contains_key(id))
                    };
                    !precedes(&earlier_queues, &later_queues) || omits_queue()
                }
                None => false,
            };
            // A replacement must have all unexpired messages of the segment, so the log must still have that whole
            // range.
            let log_range = segment.from.max(low_watermark)..segment.to;
            if (is_stale || faulty.contains(segment))
                && rebuildable.start <= log_range.start
                && log_range.end <= rebuildable.end
            {
                previous = self
                    .rebuild_segment(topic, log_range, Some(*segment))
                    .await?;
            }
            position = segment.to;
        }
        Ok(())
    }

    /// Builds and uploads one segment from the start of `log_range`, and adds it to the topic's entry.
    ///
    /// - With `replaced` as `None`, the segment fills a gap. It has the usual size limit, and so may cover only a part
    ///   of the range.
    /// - Otherwise it takes the place of `replaced`. It has no size limit, and is accepted only if it reaches the same
    ///   end and has no damaged record.
    ///
    /// Returns `None` if nothing was added.
    async fn rebuild_segment(
        self: &Arc<Self>,
        topic: &str,
        log_range: Range<i64>,
        replaced: Option<Segment>,
    ) -> Result<Option<Segment>, Refusal> {
        let max_bytes = replaced.map_or(self.config.get().archive.segment_bytes.0 as usize, |_| {
            usize::MAX
        });
        let range_start = PhysicalOffset(log_range.start);
        let name = topic.to_owned();
        let built = self
            .run_blocking(move |archiver| archiver.build(&name, log_range, max_bytes))
            .await?;
        let Some(built) = built.filter(|built| {
            replaced.is_none_or(|old| built.damaged.is_empty() && built.log_range.end == old.to)
        }) else {
            return Ok(None);
        };
        let Some(segment) = built.segment else {
            return Ok(None);
        };
        // Check before and after the upload that the storage is still this broker's archive.
        self.check_owner().await?;
        self.store_object(&segment.name(topic), built.parts).await?;
        self.check_owner().await?;
        let topic = topic.to_owned();
        self.run_blocking(move |archiver| {
            let mut writer = archiver.log.writer()?;
            let store = &archiver.store;
            // Give up if the topic or this part of the log was deleted meanwhile.
            if store.is_deleted(&topic, PhysicalOffset(segment.from))
                || range_start < store.log().min_offset()
            {
                return Ok(None);
            }
            let mut entry = archiver.entry(&topic);
            let no_longer_lost = lost_among(&entry.losses, &built.queues);
            let total_lost =
                entry.lost - count_offsets(&no_longer_lost) + count_offsets(&built.damaged);
            widen_ranges(&mut entry.queues, built.queues);
            let edits = [
                ArchiveEdit::Retired(Vec::from_iter(replaced)),
                ArchiveEdit::Queues(entry.queues.into_iter().collect()),
                ArchiveEdit::Added(vec![segment]),
            ];
            let edits = edits
                .into_iter()
                .chain(no_longer_lost.into_iter().map(ArchiveEdit::Regained))
                .chain(loss_edits(&built.damaged, entry.skipped_to, total_lost));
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
