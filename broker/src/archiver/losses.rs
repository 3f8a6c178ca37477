//! Finds the queue offsets that lie between segments, and gives them up on request.

use std::ops::Range;
use std::sync::Arc;

use minimq_archive::Segment;
use minimq_store::internal::{Archive, Seam};

use crate::archive_reads::Hole;
use crate::base::Refusal;
use crate::state::ArchiveEdit;

use super::relist::{Queues, unlist};
use super::{AT_ONCE, Archiver, SHORT_CALL};

/// Offsets of one queue that no segment has.
pub(super) struct Absent {
    queue_id: i32,
    offsets: Range<i64>,
}

impl Absent {
    pub(super) fn first(&self) -> Hole {
        Hole {
            queue_id: self.queue_id,
            offset: self.offsets.start,
        }
    }
}

/// The offsets between two neighbours.
pub(super) fn between(earlier: &Queues, later: &Queues) -> Vec<Absent> {
    let absent = earlier.iter().filter_map(|(id, offsets)| {
        Some(Absent {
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
            let live = self.reads.live(topic, &listed).segments;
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
                self.reads.live(topic, &entry.segments).segments,
                starts,
            )
            .await?;
        let total = entry.lost.max(tally.skipped) + tally.in_holes;
        let edit = ArchiveEdit::Lost {
            skipped_to: entry.skipped_to.max(tally.log_end),
            total,
        };
        // Otherwise the topic was deleted meanwhile.
        self.edit(topic, move |now| {
            Vec::from_iter((now.is_in_use() && now.segments == entry.segments).then_some(edit))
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
        gaps: Vec<Absent>,
        log_end: i64,
        tally: &mut Tally,
    ) -> Result<(), Refusal> {
        for absent in gaps {
            let messages = absent.offsets.end - absent.offsets.start;
            match self
                .read(SHORT_CALL, self.reads.is_hole(topic, absent.first()))
                .await?
            {
                Ok(true) => tally.in_holes += messages,
                Ok(false) => tally.skipped += messages,
                // A damaged segment is still listed there, and stops readers.
                Err(_) => continue,
            }
            tally.log_end = log_end;
        }
        Ok(())
    }
}

/// The offsets of a topic that no segment has.
#[derive(Default)]
struct Tally {
    in_holes: i64,
    /// Readers skip these already, so an earlier count may include them.
    skipped: i64,
    /// All of their messages were below this log offset.
    log_end: i64,
}
