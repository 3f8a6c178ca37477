//! Reconciles a topic's segment list with the objects in the archive. Finds unlisted objects that fill gaps in the
//! list, and listed segments whose objects are gone.
//!
//! Lost messages are *regained* if a segment with them turns up.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::try_join_all;
use minimq_archive::{Description, Object, QueueRange, Segment, TopicManifest};
use minimq_protocol::name::validate_topic;
use minimq_store::PhysicalOffset;
use minimq_store::read::cursor::QueueCursor;

use super::losses::{count_offsets, regained_by};
use super::{Archiver, LONG_TIMEOUT, MAX_CONCURRENT_INDEX_READS, SHORT_TIMEOUT, write_edits};
use crate::base::Refusal;
use crate::state::{ArchiveEdit, Change, Ownership};

/// Offsets by queue id.
pub(super) type QueueRanges = BTreeMap<i32, Range<i64>>;

/// How one topic's segment list differs from the stored objects.
pub(super) struct Repair {
    pub(super) topic: String,
    /// The segment list on which this plan is based.
    listed: Arc<Vec<Segment>>,
    /// Listed segments whose objects are gone.
    pub(super) missing: Vec<Segment>,
    /// Unlisted segments to add to the list.
    pub(super) found: Vec<Segment>,
    /// The queue offsets that the segments in `found` cover.
    queues: QueueRanges,
    /// The offsets in `found` that had been recorded as lost.
    regained: Vec<QueueRange>,
    /// The number of messages in `found` that may be among the unlocated losses. Their segment begins below
    /// `skipped_to`, where all losses lie, but regains no offset that is recorded as lost.
    maybe_regained: i64,
}

impl Archiver {
    /// Lists the segment objects in the storage, by topic. Only the fields that follow from an object's name and length
    /// are set. The map includes every topic with a segment list or a manifest.
    pub(super) async fn list_objects(&self) -> Result<BTreeMap<String, Vec<Segment>>, Refusal> {
        let objects = self
            .with_timeout(LONG_TIMEOUT, self.storage()?.list(""))
            .await?;
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for (topic, segment) in objects.iter().filter_map(Segment::of_object) {
            topics.entry(topic.to_owned()).or_default().push(segment);
        }
        let with_manifest = objects
            .iter()
            .filter_map(|object| TopicManifest::topic_of(&object.name));
        let with_manifest = with_manifest
            .filter(|topic| validate_topic(topic).is_ok())
            .map(str::to_owned);
        for topic in with_manifest.chain(self.archived.topics()) {
            topics.entry(topic).or_default();
        }
        Ok(topics)
    }

    /// Reads a segment's index. Returns `None` if the object is missing or damaged.
    pub(super) async fn describe(
        &self,
        topic: &str,
        segment: &Segment,
    ) -> Result<Option<Description>, Refusal> {
        let object = Object {
            name: segment.name(topic),
            length: segment.length,
        };
        let description = self
            .read_with_timeout(
                SHORT_TIMEOUT,
                minimq_archive::describe(self.storage()?, &object),
            )
            .await?;
        Ok(description.ok().flatten())
    }

    /// Describes up to `MAX_CONCURRENT_INDEX_READS` segments concurrently, and leaves out those that are missing or
    /// damaged.
    pub(super) async fn describe_batch(
        &self,
        topic: &str,
        segments: &[Segment],
    ) -> Result<Vec<Description>, Refusal> {
        let requests: Vec<_> = segments
            .iter()
            .map(|segment| self.describe(topic, segment))
            .collect();
        Ok(try_join_all(requests)
            .await?
            .into_iter()
            .flatten()
            .collect())
    }

    /// The offset range of each queue in a segment. Empty if the object is missing or damaged.
    pub(super) async fn queues_of(
        &self,
        topic: &str,
        segment: &Segment,
    ) -> Result<QueueRanges, Refusal> {
        let description = self.describe(topic, segment).await?;
        Ok(description
            .into_iter()
            .flat_map(|description| description.queues)
            .collect())
    }

    /// Chooses the unlisted objects that fill a gap in the list, both by log offsets and by queue offsets. Any other
    /// object must stay unlisted: it is a repeated upload, belongs to a deleted topic with the same name, or was
    /// written by the broker from whose backup this store was restored.
    pub(super) async fn plan_repair(
        self: &Arc<Self>,
        topic: &str,
        objects: &[Segment],
    ) -> Result<Repair, Refusal> {
        let entry = self.entry(topic);
        let stored_ids: HashSet<u64> = objects.iter().map(|object| object.upload_id).collect();
        let mut repair = Repair {
            topic: topic.to_owned(),
            listed: entry.segments.clone(),
            missing: Vec::new(),
            found: Vec::new(),
            queues: QueueRanges::new(),
            regained: Vec::new(),
            maybe_regained: 0,
        };
        let mut kept = Vec::new();
        for segment in entry.segments.iter() {
            // A storage listing can omit objects that are readable, so try to read the segment before calling it
            // missing.
            if stored_ids.contains(&segment.upload_id)
                || self.describe(topic, segment).await?.is_some()
            {
                kept.push(*segment);
            } else {
                repair.missing.push(*segment);
            }
        }
        let mut candidates = objects.to_vec();
        candidates.retain(|object| {
            !overlaps(&kept, object)
                && !entry.retired.contains_key(&object.upload_id)
                && self.is_relist_candidate(topic, object, entry.end())
        });
        // Try the unlisted objects from newest to oldest, the longest first among those with the same end. Each must
        // fit before the ones already chosen.
        candidates.sort_by_key(|object| (-object.to, object.from));
        for chunk in candidates.chunks(MAX_CONCURRENT_INDEX_READS) {
            for candidate in self.describe_batch(topic, chunk).await? {
                // All of the topic's losses lie below the log offset `skipped_to`.
                let may_have_been_lost = candidate.segment.from < entry.skipped_to;
                if self
                    .fits_into_list(&candidate, &kept, &repair, may_have_been_lost)
                    .await?
                {
                    let regained = regained_by(&entry.losses, &candidate);
                    if may_have_been_lost && regained.is_empty() {
                        repair.maybe_regained += candidate.messages as i64;
                    }
                    repair.regained.extend(regained);
                    repair.found.push(candidate.segment);
                    widen_ranges(&mut repair.queues, nonempty_queues(&candidate));
                }
            }
        }
        repair.found.reverse();
        Ok(repair)
    }

    /// Whether a candidate's queue offsets fit between its neighbours: the `kept` segments, the ones already found, and
    /// the local log. For example, if a queue ends at offset 100 in the previous segment and resumes at 200, the
    /// candidate may have only offsets in `100..200` of that queue.
    async fn fits_into_list(
        self: &Arc<Self>,
        candidate: &Description,
        kept: &[Segment],
        repair: &Repair,
        may_have_been_lost: bool,
    ) -> Result<bool, Refusal> {
        let topic = candidate.topic.clone();
        let segment = candidate.segment;
        // Reject an overlap with the candidate chosen last, which is the next one in the log.
        if repair
            .found
            .last()
            .is_some_and(|next| next.from < segment.to)
        {
            return Ok(false);
        }
        let queues = nonempty_queues(candidate);
        let (before, after) = kept.split_at(kept.partition_point(|known| known.to <= segment.from));
        let mut later_offsets = repair.queues.clone();
        if let Some(next) = after.first() {
            widen_ranges(&mut later_offsets, self.queues_of(&topic, next).await?);
        }
        if let Some(previous) = before.last()
            && !precedes(&self.queues_of(&topic, previous).await?, &queues)
        {
            return Ok(false);
        }
        let local_offsets = self
            .run_blocking(move |archiver| archiver.local_offsets(&topic, segment.to))
            .await?;
        widen_ranges(&mut later_offsets, local_offsets);
        let next_offset = |id| later_offsets.get(id).map(|later| later.start);
        // A segment of a deleted topic with the same name may fit by chance, so each of the candidate's queues must
        // also exist in `later_offsets`. The risk is greatest if no listed segment precedes the candidate and no loss
        // explains why it is unlisted. In that case, each queue must also end exactly where its later offsets begin.
        let is_of_this_topic = if may_have_been_lost || !before.is_empty() {
            queues.keys().all(|id| next_offset(id).is_some())
        } else {
            queues
                .iter()
                .all(|(id, offsets)| next_offset(id) == Some(offsets.end))
        };
        Ok((is_of_this_topic || self.is_list_lost()) && precedes(&queues, &later_offsets))
    }

    /// Whether the journal may have lost the segment lists. The journal records a completed claim of the archive before
    /// it lists any segment, so if that record is missing, the lists may be missing too.
    pub(super) fn is_list_lost(&self) -> bool {
        self.archived
            .owner()
            .is_none_or(|owner| owner.ownership == Ownership::Claimed)
    }

    /// Whether a segment may be listed again. It must begin before the offset from which regular uploads continue,
    /// which is the later of `listed_end` and the start of the local log. It must also end within this log, and be
    /// neither expired nor deleted.
    fn is_relist_candidate(&self, topic: &str, segment: &Segment, listed_end: i64) -> bool {
        segment.from < listed_end.max(self.store.log().min_offset().get())
            && segment.to <= self.log.end()
            && segment.to > self.log.tables().low_watermarks.log_offset(topic)
            && !self
                .store
                .is_topic_deleted(topic, PhysicalOffset(segment.from))
    }

    /// The offsets of each local queue from a log offset on. Waits for the disk.
    fn local_offsets(&self, topic: &str, from: i64) -> Result<QueueRanges, Refusal> {
        let mut offsets = BTreeMap::new();
        for queue in self
            .store
            .queues()
            .of_topic(topic)
            .into_iter()
            .filter(|queue| queue.max_offset() > 0)
        {
            let first = QueueCursor::at_log_offset(queue.clone(), from)?.offset();
            offsets.insert(queue.queue_id(), first..queue.max_offset());
        }
        Ok(offsets)
    }

    /// Adds the found segments to the list, replacing missing segments that they overlap. Returns the segments that are
    /// still missing.
    pub(super) fn write_repair(&self, repair: Repair) -> Result<Vec<Segment>, Refusal> {
        let Repair {
            topic,
            listed,
            missing,
            found,
            mut queues,
            regained,
            maybe_regained,
        } = repair;
        let Some(first) = found.first() else {
            return Ok(missing);
        };
        let mut writer = self.log.writer()?;
        let entry = self.entry(&topic);
        if self
            .store
            .is_topic_deleted(&topic, PhysicalOffset(first.from))
            || !self.log.tables().topics.contains(&topic)
            || entry.segments != listed
        {
            return Err(Refusal::error(format!(
                "topic {topic} has changed during the repair of its list: try again"
            )));
        }
        // Record the queues' end offsets, so that a queue without any local data does not restart at offset 0.
        let ends = queue_ends(&topic, &queues, writer.max_queues_per_change());
        writer.write(ends)?;
        tracing::warn!(
            topic,
            segments = found.len(),
            "unlisted segments are listed again"
        );
        let (replaced, missing) = missing
            .into_iter()
            .partition(|segment| overlaps(&found, segment));
        let still_lost =
            entry.lost - count_offsets(&regained) - maybe_regained.min(entry.unlocated_losses());
        widen_ranges(&mut queues, entry.queues);
        let list_updates = [
            ArchiveEdit::Queues(queues.into_iter().collect()),
            ArchiveEdit::Added(found),
            ArchiveEdit::Lost {
                skipped_to: entry.skipped_to,
                total: still_lost.max(0),
            },
        ];
        write_edits(
            &mut writer,
            &topic,
            unlist_edits(replaced)
                .into_iter()
                .chain(list_updates)
                .chain(regained.into_iter().map(ArchiveEdit::Regained)),
        )?;
        Ok(missing)
    }
}

/// The edits that remove segments from the list without scheduling their deletion, in case an operator brings the
/// objects back.
pub(super) fn unlist_edits(segments: Vec<Segment>) -> [ArchiveEdit; 2] {
    let upload_ids = segments.iter().map(|segment| segment.upload_id).collect();
    // `Deleted` makes the journal forget the retired segments at once. It does not touch their objects.
    [
        ArchiveEdit::Retired(segments),
        ArchiveEdit::Deleted(upload_ids),
    ]
}

/// The journal changes that make each queue continue after its range in `queues`.
pub(super) fn queue_ends(topic: &str, queues: &QueueRanges, max_queues: usize) -> Vec<Change> {
    let ends = Vec::from_iter(queues.iter().map(|(id, offsets)| (*id, offsets.end)));
    let parts = ends.chunks(max_queues);
    parts
        .map(|ends| Change::QueueEnds {
            topic: topic.to_owned(),
            ends: ends.to_vec(),
        })
        .collect()
}

/// Whether `segment` shares log offsets with a segment of `list`, which must be in log order.
pub(super) fn overlaps(list: &[Segment], segment: &Segment) -> bool {
    let next = list.get(list.partition_point(|known| known.to <= segment.from));
    next.is_some_and(|next| next.from < segment.to)
}

pub(super) fn nonempty_queues(description: &Description) -> QueueRanges {
    description
        .queues
        .iter()
        .filter(|(_, offsets)| !offsets.is_empty())
        .cloned()
        .collect()
}

/// Whether each queue's range in `queues` ends before its range in `later` begins.
pub(super) fn precedes(queues: &QueueRanges, later: &QueueRanges) -> bool {
    queues
        .iter()
        .all(|(id, offsets)| later.get(id).is_none_or(|later| offsets.end <= later.start))
}

pub(super) fn widen_ranges(
    queues: &mut QueueRanges,
    more: impl IntoIterator<Item = (i32, Range<i64>)>,
) {
    for (id, offsets) in more {
        let known = queues.entry(id).or_insert(offsets.clone());
        *known = known.start.min(offsets.start)..known.end.max(offsets.end);
    }
}
