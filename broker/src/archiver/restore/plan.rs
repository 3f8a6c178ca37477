//! Plans what `mqbroker --restore-archive` does with one topic. Planning changes nothing, and keeps no segment index in
//! memory.
//!
//! The broker's own list of segments was lost with its store, or is as old as the backup. The stored objects cannot
//! simply replace it, because some are purged, uploaded twice, abandoned or damaged. So `plan_restore` takes these
//! steps:
//!
//! 1. `candidates` rules objects out without reading them.
//! 2. `choose_segments` reads the indexes of the rest, and picks a sequence without overlaps.
//! 3. `add_manifest_offsets` accounts for messages that are missing at either end of that sequence.
//! 4. `choose_retention` makes sure that the restored messages do not expire at once.
//! 5. `compare_with_store` refuses a store whose messages contradict the archive's.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use minimq_archive::{Reader, Segment, Topic, TopicManifest};

use super::Progress;
use super::inventory::StoredTopic;
use crate::archiver::losses::regained_by;
use crate::archiver::relist::{QueueRanges, nonempty_queues, overlaps, widen_ranges};
use crate::archiver::{
    Archiver, CHECK_CACHE_BYTES, HOUR_MS, MAX_CONCURRENT_INDEX_READS, SHORT_TIMEOUT,
};
use crate::base::Refusal;
use crate::log::records::local_log_offset;
use crate::state::requested_retention_hours;

/// The retention time for a topic whose real one is unknown: a hundred years.
const FALLBACK_RETENTION_HOURS: i64 = 100 * 365 * 24;

#[derive(Default)]
pub(super) struct RestorePlan {
    pub(super) topic: String,
    pub(super) manifest: TopicManifest,
    /// The segments to restore, in log order.
    pub(super) segments: Vec<Segment>,
    /// The archived offsets of each queue.
    pub(super) queues: QueueRanges,
    /// The number of offsets that are in no segment and are not recorded as lost.
    pub(super) missing_messages: i64,
    pub(super) retention_hours: i64,
    /// The archive has later messages than the store's queues.
    pub(super) is_archive_ahead: bool,
    pub(super) warnings: Vec<String>,
}

impl RestorePlan {
    /// How many of these offsets are neither below the low watermark nor recorded as lost.
    fn count_missing(&self, queue_id: i32, offsets: Range<i64>) -> i64 {
        let first = offsets
            .start
            .max(self.manifest.low_watermark.first_offset(queue_id));
        self.manifest
            .losses
            .count_not_lost(queue_id, first..offsets.end)
    }

    /// Extends the queue ranges to those that the manifest records. Offsets before the first or after the last segment
    /// count as missing.
    fn add_manifest_offsets(&mut self) {
        let low_watermark = &self.manifest.low_watermark;
        for (id, recorded) in &self.manifest.queues {
            let in_segments = self
                .queues
                .get(id)
                .cloned()
                .unwrap_or(recorded.end..recorded.end);
            self.missing_messages += self.count_missing(*id, recorded.start..in_segments.start);
            self.missing_messages += self.count_missing(*id, in_segments.end..recorded.end);
        }
        widen_ranges(&mut self.queues, self.manifest.queues.clone());
        widen_ranges(
            &mut self.queues,
            low_watermark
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
    ) -> Result<RestorePlan, Refusal> {
        let mut plan = RestorePlan {
            topic,
            ..RestorePlan::default()
        };
        match stored.manifest {
            Some(manifest) => plan.manifest = manifest,
            None => plan.warnings.push(
                "the archive has no record of its settings, purges or deletion. Check them: removed messages whose \
                 objects still exist may be back".to_owned(),
            ),
        }
        let object_count = stored.objects.len();
        let candidates = self.candidates(&plan, stored.objects);
        progress.advance(object_count - candidates.len());
        self.choose_segments(&mut plan, &candidates, progress)
            .await?;
        if plan.segments.len() < object_count {
            plan.warnings.push(format!(
                "{} of its objects are left out as purged, repeated, abandoned or damaged: see `mqadmin archive \
                 orphans`",
                object_count - plan.segments.len()
            ));
        }
        plan.add_manifest_offsets();
        self.choose_retention(&mut plan);
        self.compare_with_store(&mut plan).await?;
        Ok(plan)
    }

    /// The segment objects that are eligible for the restore, the newest first.
    fn candidates(&self, plan: &RestorePlan, mut objects: Vec<Segment>) -> Vec<Segment> {
        let manifest = &plan.manifest;
        let entry = self.entry(&plan.topic);
        objects.sort_unstable_by_key(|object| object.upload_id);
        // Listed segments whose objects exist take precedence over other objects that overlap them.
        let listed_segments = Vec::from_iter(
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
        let listed_ids: HashSet<u64> = listed_segments
            .iter()
            .map(|segment| segment.upload_id)
            .collect();
        let current_owner_end = objects
            .iter()
            .filter(|object| !manifest.abandoned.contains_key(&object.upload_id))
            .map(|object| object.to)
            .max();
        objects.retain(|object| {
            // An abandoned segment comes from the archive's previous owner, and reaches beyond `fork_offset`, where the
            // new owner's list ended at the adoption. Once the new owner has archived past that offset, its messages
            // replace the abandoned ones.
            let is_replaced = manifest
                .abandoned
                .get(&object.upload_id)
                .is_some_and(|fork_offset| current_owner_end > Some(*fork_offset));
            let is_purged_or_being_deleted = object.to <= manifest.gone_below;
            !is_purged_or_being_deleted
                && !is_replaced
                && !entry.retired.contains_key(&object.upload_id)
                && (listed_ids.contains(&object.upload_id) || !overlaps(&listed_segments, object))
        });
        objects.sort_unstable_by_key(|object| (-object.to, object.from, object.upload_id));
        objects
    }

    /// Goes through the candidates from newest to oldest. Chooses a candidate if it ends before the previously chosen
    /// segment begins, both in the log and in all queues.
    async fn choose_segments(
        &self,
        plan: &mut RestorePlan,
        candidates: &[Segment],
        progress: &mut Progress<'_>,
    ) -> Result<(), Refusal> {
        plan.segments.reserve_exact(candidates.len());
        for chunk in candidates.chunks(MAX_CONCURRENT_INDEX_READS) {
            for description in self.describe_batch(&plan.topic, chunk).await? {
                let queues = nonempty_queues(&description);
                if let Some(newer_segment) = plan.segments.last() {
                    // Where each queue begins in the segments chosen so far. `None` compares below every offset, so a
                    // candidate is also skipped if it has a queue that those segments lack.
                    let newer_start = |id| plan.queues.get(id).map(|later| later.start);
                    if newer_segment.from < description.segment.to
                        || queues
                            .iter()
                            .any(|(id, offsets)| newer_start(id) < Some(offsets.end))
                    {
                        continue;
                    }
                    // Count the offsets between this segment and the newer ones.
                    for (id, offsets) in &description.queues {
                        plan.missing_messages +=
                            plan.count_missing(*id, offsets.end..newer_start(id).unwrap_or(0));
                    }
                }
                // The segment may have messages that are recorded as lost.
                for range in regained_by(&plan.manifest.losses, &description) {
                    plan.manifest.lost -= range.count();
                    plan.manifest.losses.remove(&range);
                }
                plan.segments.push(description.segment);
                widen_ranges(&mut plan.queues, description.queues);
            }
            progress.advance(chunk.len());
        }
        plan.segments.reverse();
        // The restore must know where the queues end, or new messages would reuse archived offsets. The newest object
        // records those ends. If that object is damaged, only the manifest can supply them, provided that its
        // `boundary_segments` reach as far as the object.
        let known_end = plan
            .segments
            .iter()
            .chain(&plan.manifest.boundary_segments)
            .map(|segment| segment.to)
            .max();
        match candidates.first() {
            Some(newest) if known_end < Some(newest.to) => Err(Refusal::error(format!(
                "{}/{} is damaged, and only it says where its topic ends. Put it back from a copy, or move it away to \
                 give its messages up",
                self.storage()?,
                newest.name(&plan.topic)
            ))),
            _ => Ok(()),
        }
    }

    /// Chooses the longest retention time found in the store or the manifest, and raises it if messages would otherwise
    /// expire at once.
    fn choose_retention(&self, plan: &mut RestorePlan) {
        let settings = [
            self.log
                .tables()
                .topics
                .get(&plan.topic)
                .as_deref()
                .cloned(),
            plan.manifest.settings.clone(),
        ];
        let configured = settings
            .iter()
            .flatten()
            .filter_map(|settings| requested_retention_hours(&self.config.get(), settings));
        let known_hours = configured
            .chain(self.recorded_hours(&plan.topic))
            .fold(plan.manifest.hours, i64::max);
        let low_watermark = &plan.manifest.low_watermark;
        let oldest = plan
            .segments
            .iter()
            .find(|segment| segment.to > low_watermark.below);
        // The store time of the oldest visible message. The low watermark may lie inside its segment.
        let oldest_ms = oldest.map(|segment| {
            segment
                .first_ms
                .max(low_watermark.before_ms.min(segment.last_ms))
        });
        // Messages stored before this time would expire within an hour.
        let expiring_ms = self
            .clock
            .now_ms()
            .saturating_sub((known_hours - 1).saturating_mul(HOUR_MS));
        plan.retention_hours = known_hours;
        if known_hours == 0 {
            plan.retention_hours = FALLBACK_RETENTION_HOURS;
            plan.warnings.push(
                "its time is unknown: set reserve.time with `mqadmin topic alter`".to_owned(),
            );
        } else if let Some(oldest_ms) = oldest_ms.filter(|oldest_ms| *oldest_ms < expiring_ms) {
            plan.retention_hours = self.hours_to_keep(oldest_ms);
            plan.warnings.push(format!(
                "its reserve.time of {known_hours} hours is raised, or messages would expire at once"
            ));
        }
    }

    /// Sets `plan.is_archive_ahead`, and refuses a store whose messages have diverged from the archive's.
    async fn compare_with_store(&self, plan: &mut RestorePlan) -> Result<(), Refusal> {
        let name = &plan.topic;
        let local_end = |id| {
            self.store
                .queues()
                .get(name, id)
                .map_or(0, |queue| queue.max_offset())
        };
        plan.is_archive_ahead = plan
            .segments
            .last()
            .is_some_and(|last| last.to > self.log.end())
            || plan
                .queues
                .iter()
                .any(|(id, offsets)| offsets.end > local_end(*id));
        let reader = Reader::new(self.storage()?.clone(), CHECK_CACHE_BYTES);
        let topic = Topic {
            name,
            segments: &plan.segments,
        };
        for queue in self.store.queues().of_topic(name) {
            let id = queue.queue_id();
            let archived_end = plan.queues.get(&id).map_or(0, |offsets| offsets.end);
            // Store and archive have diverged if the archive is ahead somewhere, but the store is ahead in this queue.
            let mut has_diverged =
                plan.is_archive_ahead && queue.max_offset() > archived_end.max(queue.min_offset());
            // They have also diverged if they differ at their last common queue offset: the local message is newer than
            // the archived one, or has another log offset.
            let last_shared = queue.max_offset().min(archived_end) - 1;
            if let Some(stored_ms) = self
                .store
                .reader()
                .tiered_queue(name, id)
                .local_time(last_shared)?
                && let Ok(Some(block)) = self
                    .read_with_timeout(SHORT_TIMEOUT, reader.block_from(topic, id, last_shared))
                    .await?
                && let Some(archived) = block.entries_from(last_shared).first()
            {
                let log_offset = local_log_offset(&self.store, name, id, last_shared)?;
                has_diverged |= stored_ms > archived.stored_ms
                    || archived.offset == last_shared && log_offset != Some(archived.log_offset);
            }
            if has_diverged {
                return Err(Refusal::error(format!(
                    "this store and the archive have different messages in queue {id} of topic {name}. Nothing was \
                     changed. Save the store's with `mqadmin topic consume --each json`, move the store away, and \
                     repeat this on an empty or newly restored one"
                )));
            }
        }
        Ok(())
    }
}
