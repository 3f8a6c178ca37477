//! Finds messages that are missing from a topic's archive, and records them as lost when an operator asks for it.
//!
//! `find_unknown_starts` is a separate repair, needed after journal records were lost.

use std::ops::Range;
use std::sync::Arc;

use minimq_archive::{Description, Losses, QueueRange, Segment, TopicManifest};
use minimq_store::read::archived::Archive;

use super::relist::{QueueRanges, unlist_edits};
use super::{Archiver, MAX_CONCURRENT_INDEX_READS, SHORT_TIMEOUT};
use crate::archive_reads::Hole;
use crate::base::Refusal;
use crate::state::{ArchiveEdit, ArchivedTopic};

pub(super) fn count_offsets(ranges: &[QueueRange]) -> i64 {
    ranges.iter().map(QueueRange::count).sum()
}

/// The journal edits that let readers skip the `lost` offsets, and set the topic's total of lost messages. Messages
/// below the log offset `skipped_to` will not be uploaded any more.
pub(super) fn loss_edits(lost: &[QueueRange], skipped_to: i64, total: i64) -> Vec<ArchiveEdit> {
    let skipped = lost.iter().cloned().map(ArchiveEdit::Skipped);
    skipped
        .chain([ArchiveEdit::Lost { skipped_to, total }])
        .collect()
}

pub(super) fn lost_among(losses: &Losses, queues: &[(i32, Range<i64>)]) -> Vec<QueueRange> {
    queues
        .iter()
        .flat_map(|(id, offsets)| losses.within(*id, offsets.clone()))
        .collect()
}

/// The offsets that are recorded as lost, but whose messages are in the segment `found`.
///
/// A segment may lack some offsets of its range, so covering a lost offset does not prove that it has the message. The
/// lost offsets count as regained only if the segment has more messages than the other offsets account for. For
/// example, a segment that covers 100 offsets, of which 10 are recorded as lost, must have more than 90 messages.
pub(super) fn regained_by(losses: &Losses, found: &Description) -> Vec<QueueRange> {
    let not_lost = found
        .queues
        .iter()
        .map(|(id, offsets)| losses.count_not_lost(*id, offsets.clone()));
    if not_lost.sum::<i64>() >= found.messages as i64 {
        return Vec::new();
    }
    lost_among(losses, &found.queues)
}

/// The queue offsets that are missing between two adjacent segments.
pub(super) fn gaps_between(earlier: &QueueRanges, later: &QueueRanges) -> Vec<QueueRange> {
    let gaps = earlier.iter().filter_map(|(id, offsets)| {
        Some(QueueRange {
            queue_id: *id,
            offsets: offsets.end..later.get(id)?.start,
        })
    });
    gaps.filter(|gap| !gap.offsets.is_empty()).collect()
}

/// Extends each queue's range in `covered` to the end of its range in `segment`.
pub(super) fn advance_past(covered: &mut QueueRanges, segment: &QueueRanges) {
    for (id, offsets) in covered {
        offsets.end = offsets
            .end
            .max(segment.get(id).map_or(0, |later| later.end));
    }
}

impl Archiver {
    /// An empty range at the first archived offset of each queue.
    pub(super) fn archive_starts(&self, topic: &str) -> QueueRanges {
        let start = |id| {
            let start = self.reads.offsets(topic, id).start;
            (id, start..start)
        };
        self.entry(topic).queues.into_keys().map(start).collect()
    }

    /// After a loss of journal data, replaces each [`ArchivedTopic::UNKNOWN_START`] with the queue's first archived
    /// offset according to the topic's manifest.
    pub(super) async fn find_unknown_starts(
        self: &Arc<Self>,
        topic: &str,
        manifest: &TopicManifest,
    ) -> Result<(), Refusal> {
        let is_unknown = |offsets: &Range<i64>| offsets.start == ArchivedTopic::UNKNOWN_START;
        let mut starts = Vec::new();
        for (queue_id, offsets) in self.entry(topic).queues {
            if is_unknown(&offsets) {
                let offset = self
                    .start_from_manifest(topic, queue_id, manifest)
                    .min(offsets.end);
                // `Hole` serves as a plain position here. Whether it is a real hole is checked below.
                starts.push(Hole { queue_id, offset });
            }
        }
        if starts.is_empty() {
            return Ok(());
        }
        let starts_for_edit = starts.clone();
        self.edit(topic, move |entry| {
            let queues = starts_for_edit.iter().filter_map(|start| {
                let offsets = entry.queues.get(&start.queue_id)?;
                is_unknown(offsets).then_some((start.queue_id, start.offset..offsets.end))
            });
            vec![ArchiveEdit::Queues(queues.collect())]
        })
        .await?;
        // Probe each start, so that the health check reports a hole before a reader hits it.
        for start in starts {
            let _ = self
                .read_with_timeout(
                    SHORT_TIMEOUT,
                    self.reads.check_and_record_hole(topic, start),
                )
                .await?;
        }
        Ok(())
    }

    /// A queue's first archived offset according to the manifest.
    ///
    /// A queue that the manifest does not list may have been archived after the manifest was written. The result is
    /// then the earliest possible start, which is the low watermark. But if the manifest shows that none of the queue's
    /// deleted messages was archived, the result is its first local offset.
    fn start_from_manifest(&self, topic: &str, queue_id: i32, manifest: &TopicManifest) -> i64 {
        let low_watermark = manifest.low_watermark.first_offset(queue_id);
        if let Some(offsets) = manifest.queues.get(&queue_id) {
            return offsets.start.max(low_watermark);
        }
        // The log offset up to which the manifest describes the archive.
        let manifest_end = manifest
            .boundary_segments
            .last()
            .map_or(manifest.low_watermark.below, |last| last.to);
        let log_start = self.store.log().min_offset().get();
        let Some(queue) = self.store.queues().get(topic, queue_id) else {
            return low_watermark;
        };
        // The queue's messages that have left the local log all lay below this log offset.
        let deleted_below = match queue.physical_end() {
            // A queue whose files have expired no longer knows where its last message was.
            0 => log_start,
            end => end.min(log_start),
        };
        // If the manifest covers that part of the log, none of those messages was archived. Otherwise the manifest
        // would list the queue.
        if manifest_end > 0 && deleted_below <= manifest_end {
            queue.min_offset()
        } else {
            low_watermark
        }
    }

    /// The offsets that the local log still has of each queue in `queues`.
    pub(super) fn local_ranges(&self, topic: &str, queues: &QueueRanges) -> QueueRanges {
        queues
            .keys()
            .map(|id| (*id, self.store.reader().tiered_queue(topic, *id).local()))
            .collect()
    }

    /// Removes `missing` segments from the segment list, and records all holes of the topic as lost. Returns the number
    /// of newly lost messages.
    pub(super) async fn record_as_lost(
        self: &Arc<Self>,
        topic: &str,
        mut missing: Vec<Segment>,
    ) -> Result<i64, Refusal> {
        let listed = self.archived.segments(topic);
        missing.retain(|segment| listed.contains(segment));
        let starts = self.archive_starts(topic);
        if missing.is_empty() && !self.reads.holes().contains_key(topic) {
            // No hole is known, but there may be one that no reader has hit yet, for example after a journal repair or
            // an interrupted adoption of the archive. Search for it.
            let unexpired = self.reads.unexpired(topic, &listed).segments;
            if self
                .find_gaps(topic, unexpired, starts.clone())
                .await?
                .in_holes
                == 0
            {
                return Ok(0);
            }
        }
        self.edit(topic, |_| unlist_edits(missing).into()).await?;
        // First upload again what the commit log still has of the missing segments.
        let no_faulty_segments = &[];
        self.refill(topic, no_faulty_segments).await?;
        let entry = self.entry(topic);
        let tally = self
            .find_gaps(
                topic,
                self.reads.unexpired(topic, &entry.segments).segments,
                starts,
            )
            .await?;
        // All messages in holes are new losses. So are the offsets that readers skip without a recorded loss, except
        // for the unlocated losses among them, which `entry.lost` already counts.
        let total = entry.lost + tally.in_holes + (tally.skipped - entry.unlocated_losses()).max(0);
        let edits = loss_edits(&tally.ranges, entry.skipped_to.max(tally.log_end), total);
        self.edit(topic, move |current| {
            if current.is_in_use() && current.segments == entry.segments {
                edits
            } else {
                Vec::new()
            }
        })
        .await?;
        self.forget_repaired_holes();
        Ok(total - entry.lost)
    }

    /// Collects the gaps before and between `segments`, and between the last one and the local log. `covered` begins as
    /// an empty range at each queue's first archived offset, and grows with each segment.
    async fn find_gaps(
        self: &Arc<Self>,
        topic: &str,
        segments: &[Segment],
        mut covered: QueueRanges,
    ) -> Result<GapTally, Refusal> {
        let mut tally = GapTally::default();
        for chunk in segments.chunks(MAX_CONCURRENT_INDEX_READS) {
            for description in self.describe_batch(topic, chunk).await? {
                let queues = QueueRanges::from_iter(description.queues);
                self.tally_gaps(
                    topic,
                    gaps_between(&covered, &queues),
                    description.segment.from,
                    &mut tally,
                )
                .await?;
                advance_past(&mut covered, &queues);
            }
        }
        let dispatched = self.store.dispatcher().position().get();
        let name = topic.to_owned();
        let backlog = self
            .run_blocking(move |archiver| Ok(archiver.backlog(&name, None, dispatched)?))
            .await?;
        let first_local = backlog.map_or(dispatched, |backlog| backlog.first_log_offset);
        self.tally_gaps(
            topic,
            gaps_between(&covered, &self.local_ranges(topic, &covered)),
            first_local,
            &mut tally,
        )
        .await?;
        Ok(tally)
    }

    /// Adds `gaps`, whose messages lay below the log offset `log_end`, to `tally`. Counts only offsets that are not yet
    /// recorded as lost.
    async fn tally_gaps(
        &self,
        topic: &str,
        gaps: Vec<QueueRange>,
        log_end: i64,
        tally: &mut GapTally,
    ) -> Result<(), Refusal> {
        for gap in gaps {
            let messages = self
                .archived
                .with_entry(topic, |entry| {
                    entry
                        .losses
                        .count_not_lost(gap.queue_id, gap.offsets.clone())
                })
                .unwrap_or(0);
            match self
                .read_with_timeout(
                    SHORT_TIMEOUT,
                    self.reads
                        .check_and_record_hole(topic, Hole::first_of(&gap)),
                )
                .await?
            {
                Ok(true) => tally.in_holes += messages,
                Ok(false) => tally.skipped += messages,
                // A damaged segment is still listed at this offset, so readers cannot skip it. Do not count the gap.
                Err(_) => continue,
            }
            tally.log_end = log_end;
            tally.ranges.push(gap);
        }
        Ok(())
    }
}

#[derive(Default)]
struct GapTally {
    ranges: Vec<QueueRange>,
    /// The number of offsets at which readers get an error.
    in_holes: i64,
    /// The number of offsets that readers skip although they are not recorded as lost, as with unlocated losses.
    skipped: i64,
    /// All missing messages were below this log offset.
    log_end: i64,
}
