//! Repairs the archive from the local commit log: rebuilds and uploads the segments that are missing or corrupt, as far
//! as the log still has their messages.
//!
//! A segment is an archive object with a topic's messages from the commit log offsets `from..to`.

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
    /// Fills the gaps between a topic's segments, and replaces the `lost` segments. The caller must hold `write_lock`.
    pub(super) async fn refill(
        self: &Arc<Self>,
        topic: &str,
        lost: &[Segment],
    ) -> Result<(), Refusal> {
        let entry = self.entry(topic);
        let low_watermark = self.log.tables().low_watermarks.log_offset(topic);
        // Only this part of the log can be uploaded: it is unexpired, still on disk, and after the range whose queue
        // entries a restore from the archive has dropped.
        let restored_end = entry.restored.map_or(0, |log_range| log_range.end);
        let rebuildable = low_watermark
            .max(restored_end)
            .max(self.store.log().min_offset().get())..self.log.end();
        let mut position = rebuildable.start;
        // The segment just uploaded, if it directly precedes the current one.
        let mut previous = None;
        for segment in &entry.segments[entry
            .segments
            .partition_point(|segment| segment.to <= rebuildable.start)..]
        {
            // Fill the gap before this segment, which may take several uploads.
            while position < segment.from
                && let Some(added) = self
                    .upload_again(topic, position..segment.from, None)
                    .await?
            {
                position = added.to;
                previous = Some(added);
            }
            // Each segment stores the end offsets of all queues, by which readers binary-search. A segment that was
            // built after the gap just filled may have stale ends, and is then rebuilt too.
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
            let log_range = segment.from.max(low_watermark)..segment.to;
            if (is_stale || lost.contains(segment))
                && rebuildable.start <= log_range.start
                && log_range.end <= rebuildable.end
            {
                previous = self.upload_again(topic, log_range, Some(*segment)).await?;
            }
            position = segment.to;
        }
        Ok(())
    }

    /// Builds and uploads the first segment of `log_range`, and adds it to the journal's segment list. If it is to
    /// replace a segment, it must cover the whole range with intact records. Returns `None` if nothing was added.
    async fn upload_again(
        self: &Arc<Self>,
        topic: &str,
        log_range: Range<i64>,
        replaced: Option<Segment>,
    ) -> Result<Option<Segment>, Refusal> {
        let max_bytes = replaced.map_or(self.config.get().archive.segment_bytes.0 as usize, |_| {
            usize::MAX
        });
        let start = PhysicalOffset(log_range.start);
        let name = topic.to_owned();
        let built = self
            .blocking(move |archiver| archiver.build(&name, log_range, max_bytes))
            .await?;
        let Some(built) = built.filter(|built| {
            replaced.is_none_or(|old| built.corrupt.is_empty() && built.log_range.end == old.to)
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
        self.blocking(move |archiver| {
            let mut writer = archiver.log.writer()?;
            let store = &archiver.store;
            // Give up if the topic or this part of the log was deleted meanwhile.
            if store.is_deleted(&topic, PhysicalOffset(segment.from))
                || start < store.log().min_offset()
            {
                return Ok(None);
            }
            // List the new segment, retire the replaced one (schedule its deletion), and update the record of lost
            // messages.
            let mut entry = archiver.entry(&topic);
            let regained = lost_among(&entry.losses, &built.queues);
            let total = entry.lost - count_offsets(&regained) + count_offsets(&built.corrupt);
            widen_ranges(&mut entry.queues, built.queues);
            let edits = [
                ArchiveEdit::Retired(Vec::from_iter(replaced)),
                ArchiveEdit::Queues(entry.queues.into_iter().collect()),
                ArchiveEdit::Added(vec![segment]),
            ];
            let edits = edits
                .into_iter()
                .chain(regained.into_iter().map(ArchiveEdit::Regained))
                .chain(loss_edits(&built.corrupt, entry.skipped_to, total));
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
