//! Finds the queue offsets that lie between segments, and gives them up on request.

use std::ops::Range;
use std::sync::Arc;

use minimq_archive::{Description, Losses, QueueRange, Segment, TopicManifest};
use minimq_store::internal::{Archive, Seam};

use crate::archive_reads::Hole;
use crate::base::Refusal;
use crate::state::{ArchiveEdit, ArchivedTopic};

use super::relist::{Queues, unlist};
use super::{AT_ONCE, Archiver, SHORT_CALL};

pub(super) fn count(ranges: &[QueueRange]) -> i64 {
    ranges.iter().map(QueueRange::count).sum()
}

/// The edits that let readers skip these offsets, and set the topic's count.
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

/// The lost offsets that a segment brings back. None if they are only the records that it lacks itself.
pub(super) fn regained_by(losses: &Losses, found: &Description) -> Vec<QueueRange> {
    let others = found
        .queues
        .iter()
        .map(|(id, offsets)| losses.count_not_lost(*id, offsets.clone()));
    if others.sum::<i64>() >= found.messages as i64 {
        return Vec::new();
    }
    lost_among(losses, &found.queues)
}

/// The offsets between two neighbours.
pub(super) fn between(earlier: &Queues, later: &Queues) -> Vec<QueueRange> {
    let absent = earlier.iter().filter_map(|(id, offsets)| {
        Some(QueueRange {
            queue_id: *id,
            offsets: offsets.end..later.get(id)?.start,
        })
    });
    absent.filter(|absent| !absent.offsets.is_empty()).collect()
}

/// Moves the ends of `passed` beyond a segment's queues.
pub(super) fn pass(passed: &mut Queues, segment: &Queues) {
    for (id, offsets) in passed {
        offsets.end = offsets
            .end
            .max(segment.get(id).map_or(0, |later| later.end));
    }
}

impl Archiver {
    /// An empty range at the first archived offset of each queue.
    pub(super) fn archive_starts(&self, topic: &str) -> Queues {
        let start = |id| {
            let start = self.reads.offsets(topic, id).start;
            (id, start..start)
        };
        self.entry(topic).queues.into_keys().map(start).collect()
    }

    /// Replaces each [`ArchivedTopic::UNKNOWN_START`] by what the note from before the loss says.
    pub(super) async fn find_unknown_starts(
        self: &Arc<Self>,
        topic: &str,
        note: &TopicManifest,
    ) -> Result<(), Refusal> {
        let is_unknown = |offsets: &Range<i64>| offsets.start == ArchivedTopic::UNKNOWN_START;
        let mut starts = Vec::new();
        for (queue_id, offsets) in self.entry(topic).queues {
            if is_unknown(&offsets) {
                let offset = self.noted_start(topic, queue_id, note).min(offsets.end);
                starts.push(Hole { queue_id, offset });
            }
        }
        if starts.is_empty() {
            return Ok(());
        }
        let found = starts.clone();
        self.edit(topic, move |entry| {
            let queues = found.iter().filter_map(|start| {
                let offsets = entry.queues.get(&start.queue_id)?;
                is_unknown(offsets).then_some((start.queue_id, start.offset..offsets.end))
            });
            vec![ArchiveEdit::Queues(queues.collect())]
        })
        .await?;
        // So that health tells of a hole before a reader meets it.
        for start in starts {
            let _ = self
                .read(SHORT_CALL, self.reads.is_hole(topic, start))
                .await?;
        }
        Ok(())
    }

    /// A queue that the note lacks had nothing archived, unless the note is too old to know.
    fn noted_start(&self, topic: &str, queue_id: i32, note: &TopicManifest) -> i64 {
        let floor = note.low_watermark.first_offset(queue_id);
        if let Some(offsets) = note.queues.get(&queue_id) {
            return offsets.start.max(floor);
        }
        let noted_end = note
            .boundary_segments
            .last()
            .map_or(note.low_watermark.below, |last| last.to);
        let log_start = self.store.log().min_offset().get();
        let Some(queue) = self.store.queues().get(topic, queue_id) else {
            return floor;
        };
        let deleted_below = match queue.physical_end() {
            // A queue whose files have expired no longer knows where its last message was.
            0 => log_start,
            end => end.min(log_start),
        };
        if noted_end > 0 && deleted_below <= noted_end {
            queue.min_offset()
        } else {
            floor
        }
    }

    /// What the log has of these queues.
    pub(super) fn local_parts(&self, topic: &str, queues: &Queues) -> Queues {
        queues
            .keys()
            .map(|id| (*id, Seam::of(&self.store, topic, *id).local()))
            .collect()
    }

    /// Takes `missing` segments off the list, and lets readers skip all holes of the topic. Returns by how much its loss has grown.
    pub(super) async fn give_up(
        self: &Arc<Self>,
        topic: &str,
        mut missing: Vec<Segment>,
    ) -> Result<i64, Refusal> {
        let listed = self.archived.segments(topic);
        missing.retain(|segment| listed.contains(segment));
        let starts = self.archive_starts(topic);
        if missing.is_empty() && !self.reads.holes().contains_key(topic) {
            // An interrupted adoption or a repaired journal can leave a hole that no reader has met yet.
            let live = self.reads.unexpired(topic, &listed).segments;
            if self.tally(topic, live, starts.clone()).await?.in_holes == 0 {
                return Ok(0);
            }
        }
        self.edit(topic, |_| unlist(missing).into()).await?;
        // The log may have the end of a missing segment.
        self.refill(topic, &[]).await?;
        let entry = self.entry(topic);
        let tally = self
            .tally(
                topic,
                self.reads.unexpired(topic, &entry.segments).segments,
                starts,
            )
            .await?;
        let total = entry.lost + tally.in_holes + (tally.skipped - entry.unlocated_losses()).max(0);
        let edits = loss_edits(&tally.ranges, entry.skipped_to.max(tally.log_end), total);
        // Otherwise the topic was deleted meanwhile.
        self.edit(topic, move |now| {
            if now.is_in_use() && now.segments == entry.segments {
                edits
            } else {
                Vec::new()
            }
        })
        .await?;
        self.forget_closed_holes();
        Ok(total - entry.lost)
    }

    async fn tally(
        self: &Arc<Self>,
        topic: &str,
        segments: &[Segment],
        mut passed: Queues,
    ) -> Result<Tally, Refusal> {
        let mut tally = Tally::default();
        for some in segments.chunks(AT_ONCE) {
            for description in self.describe_some(topic, some).await? {
                let queues = Queues::from_iter(description.queues);
                self.count(
                    topic,
                    between(&passed, &queues),
                    description.segment.from,
                    &mut tally,
                )
                .await?;
                pass(&mut passed, &queues);
            }
        }
        let dispatched = self.store.dispatcher().position().get();
        let name = topic.to_owned();
        let backlog = self
            .blocking(move |archiver| Ok(archiver.backlog(&name, None, dispatched)?))
            .await?;
        let first_local = backlog.map_or(dispatched, |backlog| backlog.first_at);
        self.count(
            topic,
            between(&passed, &self.local_parts(topic, &passed)),
            first_local,
            &mut tally,
        )
        .await?;
        Ok(tally)
    }

    async fn count(
        &self,
        topic: &str,
        gaps: Vec<QueueRange>,
        log_end: i64,
        tally: &mut Tally,
    ) -> Result<(), Refusal> {
        for absent in gaps {
            let messages = self
                .archived
                .look(topic, |entry| {
                    entry
                        .losses
                        .count_not_lost(absent.queue_id, absent.offsets.clone())
                })
                .unwrap_or(0);
            match self
                .read(
                    SHORT_CALL,
                    self.reads.is_hole(topic, Hole::first_of(&absent)),
                )
                .await?
            {
                Ok(true) => tally.in_holes += messages,
                Ok(false) => tally.skipped += messages,
                // A damaged segment is still listed there, and stops readers.
                Err(_) => continue,
            }
            tally.log_end = log_end;
            tally.ranges.push(absent);
        }
        Ok(())
    }
}

/// The offsets of a topic that no segment has.
#[derive(Default)]
struct Tally {
    ranges: Vec<QueueRange>,
    in_holes: i64,
    /// Readers skip these already, so an earlier count without offsets may include them.
    skipped: i64,
    /// All of their messages were below this log offset.
    log_end: i64,
}
