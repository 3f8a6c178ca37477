//! Decides what a restore does with one topic. It changes nothing, and keeps no index in memory.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use minimq_archive::{Reader, Segment, Topic, TopicManifest};
use minimq_store::internal::Seam;

use crate::archiver::losses::regained_by;
use crate::archiver::relist::{Queues, overlaps, widen, with_messages};
use crate::archiver::{AT_ONCE, Archiver, CHECK_CACHE_BYTES, HOUR_MS, SHORT_CALL};
use crate::base::Refusal;
use crate::log::records::local_log_offset;
use crate::state::asked_hours;

use super::Progress;
use super::inventory::StoredTopic;

/// The time of a topic whose own is unknown: a hundred years.
const UNKNOWN_HOURS: i64 = 100 * 365 * 24;

#[derive(Default)]
pub(super) struct Plan {
    pub(super) topic: String,
    pub(super) note: TopicManifest,
    /// In log order.
    pub(super) segments: Vec<Segment>,
    pub(super) queues: Queues,
    /// How many offsets lie between the segments, and are not counted as lost.
    pub(super) absent: i64,
    pub(super) hours: i64,
    /// The archive goes further than the store's queues.
    pub(super) is_ahead: bool,
    /// What the operator has to know.
    pub(super) warnings: Vec<String>,
}

impl Plan {
    /// How many of these offsets are neither below the floor nor counted as lost.
    fn uncounted(&self, queue_id: i32, offsets: Range<i64>) -> i64 {
        let first = offsets
            .start
            .max(self.note.low_watermark.first_offset(queue_id));
        self.note
            .losses
            .count_not_lost(queue_id, first..offsets.end)
    }

    /// The note may know of offsets before and after those of the objects.
    fn add_noted_offsets(&mut self) {
        let floor = &self.note.low_watermark;
        for (id, noted) in &self.note.queues {
            let found = self.queues.get(id).cloned().unwrap_or(noted.end..noted.end);
            self.absent += self.uncounted(*id, noted.start..found.start);
            self.absent += self.uncounted(*id, found.end..noted.end);
        }
        widen(&mut self.queues, self.note.queues.clone());
        widen(
            &mut self.queues,
            floor
                .first_offsets
                .iter()
                .map(|(id, first)| (*id, *first..*first)),
        );
    }
}

impl Archiver {
    pub(super) async fn plan_restore(
        self: &Arc<Self>,
        topic: String,
        stored: StoredTopic,
        progress: &mut Progress<'_>,
    ) -> Result<Plan, Refusal> {
        let mut plan = Plan {
            topic,
            ..Plan::default()
        };
        match stored.note {
            Some(note) => plan.note = note,
            None => plan.warnings.push(
                "the archive has no record of its settings, purges or deletion. Check them: removed messages whose objects still exist \
                 may be back".to_owned(),
            ),
        }
        let objects = stored.objects.len();
        let candidates = self.candidates(&plan, stored.objects);
        progress.advance(objects - candidates.len());
        self.choose_segments(&mut plan, &candidates, progress)
            .await?;
        if plan.segments.len() < objects {
            plan.warnings.push(format!(
                "{} of its objects are left out as purged, repeated, abandoned or damaged: see `mqadmin archive orphans`",
                objects - plan.segments.len()
            ));
        }
        plan.add_noted_offsets();
        self.choose_time(&mut plan);
        self.compare_with_store(&mut plan).await?;
        Ok(plan)
    }

    /// The objects that may belong to the topic, the newest first.
    fn candidates(&self, plan: &Plan, mut objects: Vec<Segment>) -> Vec<Segment> {
        let note = &plan.note;
        let entry = self.entry(&plan.topic);
        objects.sort_unstable_by_key(|object| object.upload_id);
        let kept = Vec::from_iter(
            entry
                .segments
                .iter()
                .filter(|segment| {
                    objects
                        .binary_search_by_key(&segment.upload_id, |object| object.upload_id)
                        .is_ok()
                })
                .copied(),
        );
        let listed: HashSet<u64> = kept.iter().map(|segment| segment.upload_id).collect();
        let owners_end = objects
            .iter()
            .filter(|object| !note.abandoned.contains_key(&object.upload_id))
            .map(|object| object.to)
            .max();
        objects.retain(|object| {
            // Once the adopter has archived messages of its own, these have the offsets.
            let is_superseded = note
                .abandoned
                .get(&object.upload_id)
                .is_some_and(|fork| owners_end > Some(*fork));
            object.to > note.gone_below
                && !is_superseded
                && !entry.retired.contains_key(&object.upload_id)
                && (listed.contains(&object.upload_id) || !overlaps(&kept, object))
        });
        objects.sort_unstable_by_key(|object| (-object.to, object.from, object.upload_id));
        objects
    }

    /// Takes each candidate that ends, in the log and in all queues, before the last chosen one begins.
    async fn choose_segments(
        &self,
        plan: &mut Plan,
        candidates: &[Segment],
        progress: &mut Progress<'_>,
    ) -> Result<(), Refusal> {
        plan.segments.reserve_exact(candidates.len());
        for some in candidates.chunks(AT_ONCE) {
            for description in self.describe_some(&plan.topic, some).await? {
                let queues = with_messages(&description);
                if let Some(next) = plan.segments.last() {
                    let start = |id| plan.queues.get(id).map(|later| later.start);
                    if next.from < description.segment.to
                        || queues
                            .iter()
                            .any(|(id, offsets)| start(id) < Some(offsets.end))
                    {
                        continue;
                    }
                    for (id, offsets) in &description.queues {
                        plan.absent += plan.uncounted(*id, offsets.end..start(id).unwrap_or(0));
                    }
                }
                for range in regained_by(&plan.note.losses, &description) {
                    plan.note.lost -= range.count();
                    plan.note.losses.remove(&range);
                }
                plan.segments.push(description.segment);
                widen(&mut plan.queues, description.queues);
            }
            progress.advance(some.len());
        }
        plan.segments.reverse();
        let known_end = plan
            .segments
            .iter()
            .chain(&plan.note.boundary_segments)
            .map(|segment| segment.to)
            .max();
        match candidates.first() {
            Some(newest) if known_end < Some(newest.to) => Err(Refusal::error(format!(
                "{}/{} is damaged, and only it says where its topic ends. Put it back from a copy, or move it away to give its \
                 messages up",
                self.place()?,
                newest.name(&plan.topic)
            ))),
            _ => Ok(()),
        }
    }

    /// The longest time that anyone knows, and more if messages would expire at once.
    fn choose_time(&self, plan: &mut Plan) {
        let settings = [
            self.log.tables().topics.entry(&plan.topic),
            plan.note.settings.clone(),
        ];
        let asked = settings
            .iter()
            .flatten()
            .filter_map(|settings| asked_hours(&self.config.get(), settings));
        let known = asked
            .chain(self.listed_hours(&plan.topic))
            .fold(plan.note.hours, i64::max);
        let floor = &plan.note.low_watermark;
        let oldest = plan
            .segments
            .iter()
            .find(|segment| segment.to > floor.below);
        let oldest_ms =
            oldest.map(|segment| segment.first_ms.max(floor.before_ms.min(segment.last_ms)));
        let expiring_ms = self
            .clock
            .now_ms()
            .saturating_sub((known - 1).saturating_mul(HOUR_MS));
        plan.hours = known;
        if known == 0 {
            plan.hours = UNKNOWN_HOURS;
            plan.warnings.push(
                "its time is unknown: set reserve.time with `mqadmin topic alter`".to_owned(),
            );
        } else if let Some(oldest_ms) = oldest_ms.filter(|oldest_ms| *oldest_ms < expiring_ms) {
            plan.hours = self.hours_to_keep(oldest_ms);
            plan.warnings.push(format!(
                "its reserve.time of {known} hours is raised, or messages would expire at once"
            ));
        }
    }

    /// Refuses a store whose messages are not those of the archive.
    async fn compare_with_store(&self, plan: &mut Plan) -> Result<(), Refusal> {
        let name = &plan.topic;
        let local_end = |id| {
            self.store
                .queues()
                .get(name, id)
                .map_or(0, |queue| queue.max_offset())
        };
        plan.is_ahead = plan
            .segments
            .last()
            .is_some_and(|last| last.to > self.log.end())
            || plan
                .queues
                .iter()
                .any(|(id, offsets)| offsets.end > local_end(*id));
        let reader = Reader::new(self.place()?.clone(), CHECK_CACHE_BYTES);
        let topic = Topic {
            name,
            segments: &plan.segments,
        };
        for queue in self.store.queues().of_topic(name) {
            let id = queue.queue_id();
            let archived_end = plan.queues.get(&id).map_or(0, |offsets| offsets.end);
            let mut differs =
                plan.is_ahead && queue.max_offset() > archived_end.max(queue.min_offset());
            let last_shared = queue.max_offset().min(archived_end) - 1;
            if let Some(stored_ms) = Seam::of(&self.store, name, id).local_time(last_shared)?
                && let Ok(Some(block)) = self
                    .read(SHORT_CALL, reader.block_from(topic, id, last_shared))
                    .await?
                && let Some(archived) = block.entries_from(last_shared).first()
            {
                let log_offset = local_log_offset(&self.store, name, id, last_shared)?;
                differs |= stored_ms > archived.stored_ms
                    || archived.offset == last_shared && log_offset != Some(archived.log_offset);
            }
            if differs {
                return Err(Refusal::error(format!(
                    "this store and the archive have different messages in queue {id} of topic {name}. Nothing was changed. Save the \
                     store's with `mqadmin topic consume --each json`, move the store away, and repeat this on an empty or newly restored one"
                )));
            }
        }
        Ok(())
    }
}
