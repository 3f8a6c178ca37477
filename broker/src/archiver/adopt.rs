//! An operator makes this broker the owner of the archive: after a restore, or after the journal or objects were lost. The list is
//! made to match the objects, and the earlier owner finds another id in the marker and only reads.

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use futures_util::future::try_join_all;
use minimq_archive::{Description, Object, Segment};
use minimq_store::PhysicalOffset;
use minimq_store::internal::QueueCursor;

use crate::base::Refusal;
use crate::state::{ArchiveEdit, Change, Tenure, asked_hours};

use super::marker::{MARKER, marker_of, new_id};
use super::{Archiver, LONG_CALL, SHORT_CALL, write_edits};

/// How many objects are asked for their description at a time.
const AT_ONCE: usize = 16;

/// What an adoption has changed in the list.
#[derive(Debug, Default)]
pub(crate) struct Adopted {
    pub(crate) added: usize,
    /// Segments whose objects are gone.
    pub(crate) dropped: usize,
    /// Topics that have objects, but do not exist on this broker.
    pub(crate) skipped_topics: Vec<String>,
}

/// How one topic's entry is to change.
struct Repair {
    topic: String,
    /// The list that this was planned for.
    listed: Arc<Vec<Segment>>,
    missing: Vec<Segment>,
    found: Vec<Segment>,
    /// The offsets of the segments that were found.
    queues: BTreeMap<i32, Range<i64>>,
}

impl Archiver {
    /// It is durable on return. After a failure it may be repeated.
    pub(crate) async fn adopt(self: &Arc<Self>) -> Result<Adopted, Refusal> {
        let place = self.place()?;
        let _turn = self.turn.lock().await;
        self.confirm_leading().await?;
        self.blocking(|archiver| archiver.note_restore(i64::MAX))
            .await?;
        let has_marker = self.read_marker().await?.is_some();
        let objects = self.call(LONG_CALL, place.list("")).await?;
        let mut adopted = Adopted::default();
        if objects.is_empty() && self.archived.owner().is_none() {
            return Ok(adopted);
        }
        let present: HashSet<String> = objects.iter().map(|object| object.name.clone()).collect();
        let mut unlisted = self.describe_by_topic(&self.unlisted(objects)).await?;
        let is_beyond_the_log = |found: &Description| found.segment.to > self.log.end();
        if self.is_list_lost() && unlisted.values().flatten().any(is_beyond_the_log) {
            return Err(Refusal::error(format!(
                "{place} has segments of another log, which this store cannot serve: restore a backup of that log, or give this broker \
                 another archiveLocation"
            )));
        }
        for topic in self.archived.topics() {
            unlisted.entry(topic).or_default();
        }
        let mut repairs = Vec::new();
        for (topic, candidates) in unlisted {
            if self.log.tables().topics.contains(&topic) {
                let repair = self.plan_repair(topic, &present, candidates).await?;
                self.check_repair(&repair, has_marker)?;
                repairs.push(repair);
            } else if !candidates.is_empty() {
                adopted.skipped_topics.push(topic);
            }
        }
        let owner = self.archived.owner().filter(|_| self.has_seen_own_marker());
        let id = owner.map_or_else(new_id, |owner| owner.id);
        self.call(SHORT_CALL, place.put(MARKER, marker_of(id)))
            .await?;
        for repair in repairs {
            adopted.added += repair.found.len();
            adopted.dropped += repair.missing.len();
            self.blocking(move |archiver| archiver.write_repair(repair))
                .await?;
        }
        // Last, so that nothing is uploaded or deleted by a list that is half repaired.
        self.write_owner(id, Tenure::Marked).await?;
        self.until_safe().await?;
        self.check_owner().await?;
        self.show_failure(None);
        tracing::warn!(%place, adopted.added, adopted.dropped, "archive adopted on request");
        Ok(adopted)
    }

    /// `None` if the object is missing, damaged, or no segment.
    async fn describe(&self, object: &Object) -> Result<Option<Description>, Refusal> {
        let description = self
            .read(SHORT_CALL, minimq_archive::describe(self.place()?, object))
            .await?;
        Ok(description.ok().flatten())
    }

    /// The offsets that a segment has of each queue. Empty if its object is missing or damaged.
    pub(super) async fn queues_of(
        &self,
        topic: &str,
        segment: &Segment,
    ) -> Result<BTreeMap<i32, Range<i64>>, Refusal> {
        let object = Object {
            name: segment.name(topic),
            length: segment.length,
        };
        let description = self.describe(&object).await?;
        Ok(description
            .into_iter()
            .flat_map(|description| description.queues)
            .collect())
    }

    async fn describe_by_topic(
        &self,
        objects: &[Object],
    ) -> Result<BTreeMap<String, Vec<Description>>, Refusal> {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for some in objects.chunks(AT_ONCE) {
            let requests: Vec<_> = some.iter().map(|object| self.describe(object)).collect();
            for description in try_join_all(requests).await?.into_iter().flatten() {
                topics
                    .entry(description.topic.clone())
                    .or_default()
                    .push(description);
            }
        }
        Ok(topics)
    }

    /// Chooses those of the unlisted segments that fill a hole in the topic, both by log offsets and by queue offsets. The others are
    /// from uploads that were repeated, from an earlier topic of this name, or from the original of a restored broker.
    async fn plan_repair(
        self: &Arc<Self>,
        topic: String,
        present: &HashSet<String>,
        mut candidates: Vec<Description>,
    ) -> Result<Repair, Refusal> {
        let listed = self.archived.segments(&topic);
        let (kept, missing): (Vec<Segment>, Vec<Segment>) = listed
            .iter()
            .partition(|segment| present.contains(&segment.name(&topic)));
        candidates.retain(|candidate| self.is_wanted(&topic, &candidate.segment, &listed));
        candidates.sort_by_key(|candidate| (candidate.segment.to, -candidate.segment.from));
        let mut repair = Repair {
            topic,
            listed,
            missing,
            found: Vec::new(),
            queues: BTreeMap::new(),
        };
        for Description {
            topic,
            segment,
            mut queues,
            ..
        } in candidates.into_iter().rev()
        {
            let (before, after) =
                kept.split_at(kept.partition_point(|known| known.to <= segment.from));
            if after
                .first()
                .into_iter()
                .chain(repair.found.last())
                .any(|next| next.from < segment.to)
            {
                continue;
            }
            queues.retain(|(_, offsets)| !offsets.is_empty());
            let mut fits = precedes(&queues, &repair.queues);
            if let Some(next) = after.first() {
                fits &= precedes(&queues, &self.queues_of(&topic, next).await?);
            }
            if let Some(previous) = before.last() {
                let earlier = Vec::from_iter(self.queues_of(&topic, previous).await?);
                fits &= precedes(&earlier, &queues.iter().cloned().collect());
            }
            let local = self
                .blocking(move |archiver| archiver.local_offsets(&topic, segment.to))
                .await?;
            if fits && precedes(&queues, &local) {
                repair.found.push(segment);
                widen(&mut repair.queues, queues);
            }
        }
        repair.found.reverse();
        Ok(repair)
    }

    fn is_list_lost(&self) -> bool {
        self.archived
            .owner()
            .is_none_or(|owner| owner.tenure == Tenure::Claimed)
    }

    /// Whether a segment lies in a part of this log's past that only the archive can have.
    fn is_wanted(&self, topic: &str, segment: &Segment, listed: &[Segment]) -> bool {
        let is_of_this_topic = self.is_list_lost()
            || listed
                .first()
                .is_some_and(|first| first.from <= segment.from);
        is_of_this_topic
            && segment.from < self.store.log().min_offset().get()
            && segment.to <= self.log.end()
            && segment.to > self.log.tables().floors.below(topic)
            && !self.store.is_deleted(topic, PhysicalOffset(segment.from))
    }

    /// The offsets of each local queue from a log offset on. Waits for the disk.
    fn local_offsets(&self, topic: &str, from: i64) -> Result<BTreeMap<i32, Range<i64>>, Refusal> {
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

    /// Refuses a repair that would lose messages by a mistake in the settings.
    fn check_repair(&self, repair: &Repair, has_marker: bool) -> Result<(), Refusal> {
        let topic = &repair.topic;
        let tables = self.log.tables();
        let is_only_copy = |segment: &Segment| {
            segment.from < self.store.log().min_offset().get()
                && segment.to > tables.floors.below(topic)
        };
        if !has_marker && repair.missing.iter().any(is_only_copy) {
            return Err(Refusal::error(format!(
                "{} has neither the marker nor all segments of topic {topic}: check archiveLocation. If these messages are lost for good, \
                 remove them with `mqadmin purgeTopic` first",
                self.place()?
            )));
        }
        let asked = tables
            .topics
            .entry(topic)
            .and_then(|entry| asked_hours(&self.config.get(), &entry));
        if !repair.found.is_empty() && asked.or_else(|| self.listed_hours(topic)).is_none() {
            return Err(Refusal::error(format!(
                "topic {topic} has messages in the archive, but no reserve.time, so they would expire at once: set it with `mqadmin \
                 updateTopic` first"
            )));
        }
        Ok(())
    }

    fn write_repair(&self, repair: Repair) -> Result<(), Refusal> {
        let Repair {
            topic,
            listed,
            missing,
            found,
            mut queues,
        } = repair;
        if missing.is_empty() && found.is_empty() {
            return Ok(());
        }
        let mut writer = self.log.writer()?;
        let is_deleted = found
            .first()
            .is_some_and(|first| self.store.is_deleted(&topic, PhysicalOffset(first.from)));
        if is_deleted
            || !self.log.tables().topics.contains(&topic)
            || self.archived.segments(&topic) != listed
        {
            return Err(Refusal::error(format!(
                "topic {topic} was deleted during the adoption: repeat it"
            )));
        }
        // A queue of which the store knows nothing any more must not begin again at 0.
        let ends: Vec<_> = queues
            .iter()
            .map(|(id, offsets)| (*id, offsets.end))
            .collect();
        for ends in ends.chunks(writer.most_queues()) {
            writer.write([Change::QueueEnds {
                topic: topic.clone(),
                ends: ends.to_vec(),
            }])?;
        }
        // They are not left to be deleted, in case an operator brings their objects back.
        let marks = missing.iter().map(|segment| segment.mark).collect();
        write_edits(
            &mut writer,
            &topic,
            [ArchiveEdit::Retired(missing), ArchiveEdit::Deleted(marks)],
        )?;
        self.archived
            .look(&topic, |entry| widen(&mut queues, entry.queues.clone()));
        write_edits(
            &mut writer,
            &topic,
            [
                ArchiveEdit::Queues(queues.into_iter().collect()),
                ArchiveEdit::Added(found),
            ],
        )
    }
}

/// Whether each queue's offsets end before its `later` ones begin.
fn precedes(queues: &[(i32, Range<i64>)], later: &BTreeMap<i32, Range<i64>>) -> bool {
    queues
        .iter()
        .all(|(id, offsets)| later.get(id).is_none_or(|later| offsets.end <= later.start))
}

fn widen(
    queues: &mut BTreeMap<i32, Range<i64>>,
    more: impl IntoIterator<Item = (i32, Range<i64>)>,
) {
    for (id, offsets) in more {
        let known = queues.entry(id).or_insert(offsets.clone());
        *known = known.start.min(offsets.start)..known.end.max(offsets.end);
    }
}
