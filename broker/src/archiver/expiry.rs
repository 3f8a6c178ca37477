//! The master's task that expires messages in the archive.
//!
//! A segment goes through three steps:
//! 1. It expires: the topic's low watermark passes it. During the grace period its messages can still be recovered,
//!    unless an operator has purged them.
//! 2. It is retired.
//! 3. Its object is deleted.
//!
//! A topic's *purge watermark* says how far purges have reached. Segments below it get no grace period.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Segment;
use tokio::time::Instant;

use crate::base::{Refusal, sleep_unless_stopping};
use crate::state::{ArchiveEdit, ArchivedTopic, LowWatermark};

use super::deletion::Deletions;
use super::manifest::CachedManifest;
use super::rounds::{Job, ROUND_INTERVAL};
use super::{Archiver, write_edits};

const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// The grace period's progress is saved in this many increments. Each rewrites the topic's manifest, and a restart
/// loses at most one increment.
const GRACE_STEPS: u32 = 24;

impl Archiver {
    pub(super) async fn run_expiry_loop(self: &Arc<Self>) {
        let mut deletions = Deletions::default();
        let mut delay = ROUND_INTERVAL;
        while sleep_unless_stopping(&self.stopping, delay).await {
            delay = ROUND_INTERVAL;
            if !self.is_writable_master() || !self.has_seen_own_marker() {
                // Drop the cached manifests, since another master may change them.
                self.manifests.lock().await.0.clear();
                deletions = Deletions::default();
                // Forget the errors of both jobs.
                self.retain_job_errors(Job::Expiry, |_| false);
                self.retain_job_errors(Job::Deletion, |_| false);
            } else if self.state.lock().last_failure.is_none() {
                // Expiry runs only while the upload loop's rounds succeed, which shows that the storage is reachable.
                //
                // The manifest should record a retirement before the object is deleted, because the deletion also
                // erases the segment from the journal. So collect the segments to delete before `expire` saves the
                // manifests. If saving fails, delete them anyway, or a full storage would never get room again.
                self.collect_deletion_batches(&mut deletions);
                // Cache the manifests of deleted topics too, so that `expire` records the deletion in them.
                self.load_stray_manifests().await;
                self.expire().await;
                self.delete_objects(&mut deletions).await;
                delay = EXPIRY_INTERVAL;
            }
        }
    }

    async fn expire(self: &Arc<Self>) {
        let mut topics = BTreeSet::from_iter(self.archived.topics());
        topics.extend(self.manifests.lock().await.0.keys().cloned());
        self.retain_job_errors(Job::Expiry, |topic| topics.contains(topic));
        for topic in topics {
            let outcome = self.expire_topic(&topic).await;
            self.record_job_outcome(Job::Expiry, &topic, outcome);
        }
    }

    /// If raising the low watermark fails, the other steps are still done.
    async fn expire_topic(self: &Arc<Self>, topic: &str) -> Result<(), Refusal> {
        let mut manifests = self.manifests.lock().await;
        let was_in_use = self.is_in_use(topic);
        let watermark_result = self.raise_low_watermark(topic).await;
        let purged_below = self
            .archived
            .with_entry(topic, |entry| Some(entry.purged.as_ref()?.below));
        self.retire_below(topic, purged_below.flatten().unwrap_or(0))
            .await?;
        let cached = self.load_manifest(&mut manifests, topic).await?;
        self.retire_below(topic, self.advance_grace_periods(topic, cached))
            .await?;
        if !cached.is_current(self.log.tables()) {
            self.save_manifest(topic, cached).await?;
        }
        // Drop the manifest from the cache once it is final: the topic was out of use even before the save above, and
        // now has no entry.
        if !was_in_use && self.archived.with_entry(topic, |_| ()).is_none() {
            manifests.0.remove(topic);
        }
        watermark_result
    }

    /// Advances the grace periods of a topic's expired segments, and returns the log offset below which all grace
    /// periods have ended. A grace period counts only the time that a master has been running, on a monotonic clock, so
    /// downtime and clock jumps cannot shorten it.
    fn advance_grace_periods(&self, topic: &str, cached: &mut CachedManifest) -> i64 {
        let grace = Duration::from_millis(self.config.get().archive.grace_ms as u64);
        let segments = self.archived.segments(topic);
        let expired = segments_ending_by(
            &segments,
            self.log.tables().low_watermarks.log_offset(topic),
        );
        // Each key is a segment's end log offset. Its value says for how long all segments up to that offset have been
        // expired. With {100: 25 h, 300: 2 h} and a grace period of 24 h, this function returns 100.
        let expired_for = &mut cached.manifest.expired;
        // Forget the segments that were retired or recovered.
        expired_for.retain(|end, _| {
            expired
                .binary_search_by_key(end, |segment| segment.to)
                .is_ok()
        });
        let elapsed = cached.grace_counted_at.elapsed();
        if expired_for.is_empty() || elapsed >= grace / GRACE_STEPS {
            cached.grace_counted_at = Instant::now();
            expired_for.values_mut().for_each(|time| *time += elapsed);
            if let Some(last) = expired.last() {
                expired_for.entry(last.to).or_default();
            }
        }
        let last_past_grace = expired_for.iter().rfind(|(_, time)| **time >= grace);
        last_past_grace.map_or(0, |(end, _)| *end)
    }

    async fn retire_below(self: &Arc<Self>, topic: &str, below: i64) -> Result<(), Refusal> {
        if segments_ending_by(&self.archived.segments(topic), below).is_empty() {
            return Ok(());
        }
        self.edit(topic, move |entry| {
            vec![ArchiveEdit::Retired(
                segments_ending_by(&entry.segments, below).to_vec(),
            )]
        })
        .await
    }

    pub(super) fn topics_without_purge_watermark(&self) -> Vec<String> {
        let lacks_watermark = |entry: &ArchivedTopic| entry.is_in_use() && entry.purged.is_none();
        let mut topics = self.archived.topics();
        topics.retain(|topic| self.archived.with_entry(topic, lacks_watermark) == Some(true));
        topics
    }

    /// Initializes the purge watermark of each newly archived topic to its current low watermark. Without a purge
    /// watermark, all expired messages would count as purged, and could not be recovered.
    pub(super) fn init_purge_watermarks(&self) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        for topic in self.topics_without_purge_watermark() {
            let mut low_watermark = self
                .log
                .tables()
                .low_watermarks
                .get(&topic)
                .unwrap_or_default();
            // An offset of 0 would mean "no watermark". `LOWEST` hides no message.
            low_watermark.below = low_watermark.below.max(LowWatermark::LOWEST);
            write_edits(&mut writer, &topic, [ArchiveEdit::Purged(low_watermark)])?;
        }
        Ok(())
    }
}

fn segments_ending_by(segments: &[Segment], end: i64) -> &[Segment] {
    &segments[..segments.partition_point(|segment| segment.to <= end)]
}
