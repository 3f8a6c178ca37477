//! Finds the unlisted objects that fill holes in a topic's list, and the listed segments whose objects are gone.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::try_join_all;
use minimq_archive::{Description, Object, QueueRange, Segment, TopicManifest};
use minimq_protocol::name::validate_topic;
use minimq_store::PhysicalOffset;
use minimq_store::internal::{QueueCursor, is_topic_deleted};

use crate::base::Refusal;
use crate::state::{ArchiveEdit, Change, Tenure};

use super::losses::{count, regained_by};
use super::{AT_ONCE, Archiver, LONG_CALL, SHORT_CALL, write_edits};

/// Offsets by queue id.
pub(super) type Queues = BTreeMap<i32, Range<i64>>;

/// How one topic's list differs from its objects.
pub(super) struct Repair {
    pub(super) topic: String,
    /// The list that this was planned for.
    listed: Arc<Vec<Segment>>,
    pub(super) missing: Vec<Segment>,
    pub(super) found: Vec<Segment>,
    /// The offsets of the segments that were found.
    queues: Queues,
    /// Those of them that had been given up.
    regained: Vec<QueueRange>,
    /// How many more may be among the losses without known offsets.
    maybe_regained: i64,
}

impl Archiver {
    /// The segments in the archive, by topic. They have only what a name and a length say. Every topic of the list, or with a
    /// note, has an item.
    pub(super) async fn list_objects(&self) -> Result<BTreeMap<String, Vec<Segment>>, Refusal> {
        let objects = self.call(LONG_CALL, self.place()?.list("")).await?;
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for (topic, segment) in objects.iter().filter_map(Segment::of_object) {
            topics.entry(topic.to_owned()).or_default().push(segment);
        }
        let noted = objects
            .iter()
            .filter_map(|object| TopicManifest::topic_of(&object.name));
        let noted = noted
            .filter(|topic| validate_topic(topic).is_ok())
            .map(str::to_owned);
        for topic in noted.chain(self.archived.topics()) {
            topics.entry(topic).or_default();
        }
        Ok(topics)
    }

    /// `None` if the object is missing or damaged.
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
            .read(SHORT_CALL, minimq_archive::describe(self.place()?, &object))
            .await?;
        Ok(description.ok().flatten())
    }

    /// Describes up to [`AT_ONCE`] segments, and leaves out those that are missing or damaged.
    pub(super) async fn describe_some(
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

    /// The offsets that a segment has of each queue. Empty if its object is missing or damaged.
    pub(super) async fn queues_of(
        &self,
        topic: &str,
        segment: &Segment,
    ) -> Result<Queues, Refusal> {
        let description = self.describe(topic, segment).await?;
        Ok(description
            .into_iter()
            .flat_map(|description| description.queues)
            .collect())
    }

    /// Chooses those of a topic's objects that fill a hole, both by log offsets and by queue offsets. The other unlisted ones are from
    /// uploads that were repeated, from an earlier topic of this name, or from the original of a restored broker.
    pub(super) async fn plan_repair(
        self: &Arc<Self>,
        topic: &str,
        objects: &[Segment],
    ) -> Result<Repair, Refusal> {
        let entry = self.entry(topic);
        let present: HashSet<u64> = objects.iter().map(|object| object.upload_id).collect();
        let mut repair = Repair {
            topic: topic.to_owned(),
            listed: entry.segments.clone(),
            missing: Vec::new(),
            found: Vec::new(),
            queues: Queues::new(),
            regained: Vec::new(),
            maybe_regained: 0,
        };
        let mut kept = Vec::new();
        for segment in entry.segments.iter() {
            // A listing can lack objects that can be read.
            if present.contains(&segment.upload_id)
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
                && self.is_wanted(topic, object, entry.end())
        });
        candidates.sort_by_key(|object| (-object.to, object.from));
        for some in candidates.chunks(AT_ONCE) {
            for candidate in self.describe_some(topic, some).await? {
                let was_given_up = candidate.segment.from < entry.skipped_to;
                if self.fits(&candidate, &kept, &repair, was_given_up).await? {
                    let regained = regained_by(&entry.losses, &candidate);
                    if was_given_up && regained.is_empty() {
                        repair.maybe_regained += candidate.messages as i64;
                    }
                    repair.regained.extend(regained);
                    repair.found.push(candidate.segment);
                    widen(&mut repair.queues, with_messages(&candidate));
                }
            }
        }
        repair.found.reverse();
        Ok(repair)
    }

    async fn fits(
        self: &Arc<Self>,
        candidate: &Description,
        kept: &[Segment],
        repair: &Repair,
        was_given_up: bool,
    ) -> Result<bool, Refusal> {
        let topic = candidate.topic.clone();
        let segment = candidate.segment;
        if repair
            .found
            .last()
            .is_some_and(|next| next.from < segment.to)
        {
            return Ok(false);
        }
        let queues = with_messages(candidate);
        let (before, after) = kept.split_at(kept.partition_point(|known| known.to <= segment.from));
        let mut later = repair.queues.clone();
        if let Some(next) = after.first() {
            widen(&mut later, self.queues_of(&topic, next).await?);
        }
        if let Some(previous) = before.last()
            && !precedes(&self.queues_of(&topic, previous).await?, &queues)
        {
            return Ok(false);
        }
        let local = self
            .blocking(move |archiver| archiver.local_offsets(&topic, segment.to))
            .await?;
        widen(&mut later, local);
        let next_offset = |id| later.get(id).map(|later| later.start);
        let is_of_this_topic = if was_given_up || !before.is_empty() {
            queues.keys().all(|id| next_offset(id).is_some())
        } else {
            queues
                .iter()
                .all(|(id, offsets)| next_offset(id) == Some(offsets.end))
        };
        Ok((is_of_this_topic || self.is_list_lost()) && precedes(&queues, &later))
    }

    pub(super) fn is_list_lost(&self) -> bool {
        self.archived
            .owner()
            .is_none_or(|owner| owner.tenure == Tenure::Claimed)
    }

    /// Whether a segment lies in a part of this log's past that no upload will take.
    fn is_wanted(&self, topic: &str, segment: &Segment, listed_end: i64) -> bool {
        segment.from < listed_end.max(self.store.log().min_offset().get())
            && segment.to <= self.log.end()
            && segment.to > self.log.tables().floors.below(topic)
            && !is_topic_deleted(&self.store, topic, PhysicalOffset(segment.from))
    }

    /// The offsets of each local queue from a log offset on. Waits for the disk.
    fn local_offsets(&self, topic: &str, from: i64) -> Result<Queues, Refusal> {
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

    /// Lists the segments that were found, in place of missing ones that they overlap. Returns the other missing ones.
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
        if is_topic_deleted(&self.store, &topic, PhysicalOffset(first.from))
            || !self.log.tables().topics.contains(&topic)
            || entry.segments != listed
        {
            return Err(Refusal::error(format!(
                "topic {topic} has changed during the repair of its list: try again"
            )));
        }
        // A queue of which the store knows nothing any more must not begin again at 0.
        let ends = queue_ends(&topic, &queues, writer.most_queues());
        writer.write(ends)?;
        tracing::warn!(
            topic,
            segments = found.len(),
            "unlisted segments are listed again"
        );
        let (replaced, missing) = missing
            .into_iter()
            .partition(|segment| overlaps(&found, segment));
        let total = entry.lost - count(&regained) - maybe_regained.min(entry.unlocated_losses());
        widen(&mut queues, entry.queues);
        let added = [
            ArchiveEdit::Queues(queues.into_iter().collect()),
            ArchiveEdit::Added(found),
            ArchiveEdit::Lost {
                skipped_to: entry.skipped_to,
                total: total.max(0),
            },
        ];
        write_edits(
            &mut writer,
            &topic,
            unlist(replaced)
                .into_iter()
                .chain(added)
                .chain(regained.into_iter().map(ArchiveEdit::Regained)),
        )?;
        Ok(missing)
    }
}

/// Takes segments off the list. They are not left to be deleted, in case an operator brings their objects back.
pub(super) fn unlist(segments: Vec<Segment>) -> [ArchiveEdit; 2] {
    let marks = segments.iter().map(|segment| segment.upload_id).collect();
    [ArchiveEdit::Retired(segments), ArchiveEdit::Deleted(marks)]
}

/// The changes that let queues go on after these offsets.
pub(super) fn queue_ends(topic: &str, queues: &Queues, most_queues: usize) -> Vec<Change> {
    let ends = Vec::from_iter(queues.iter().map(|(id, offsets)| (*id, offsets.end)));
    let parts = ends.chunks(most_queues);
    parts
        .map(|ends| Change::QueueEnds {
            topic: topic.to_owned(),
            ends: ends.to_vec(),
        })
        .collect()
}

/// Whether a segment shares log offsets with one of a list.
pub(super) fn overlaps(list: &[Segment], segment: &Segment) -> bool {
    let next = list.get(list.partition_point(|known| known.to <= segment.from));
    next.is_some_and(|next| next.from < segment.to)
}

/// The queues of which a segment has messages.
pub(super) fn with_messages(description: &Description) -> Queues {
    description
        .queues
        .iter()
        .filter(|(_, offsets)| !offsets.is_empty())
        .cloned()
        .collect()
}

/// Whether each queue's offsets end before its `later` ones begin.
pub(super) fn precedes(queues: &Queues, later: &Queues) -> bool {
    queues
        .iter()
        .all(|(id, offsets)| later.get(id).is_none_or(|later| offsets.end <= later.start))
}

pub(super) fn widen(queues: &mut Queues, more: impl IntoIterator<Item = (i32, Range<i64>)>) {
    for (id, offsets) in more {
        let known = queues.entry(id).or_insert(offsets.clone());
        *known = known.start.min(offsets.start)..known.end.max(offsets.end);
    }
}
