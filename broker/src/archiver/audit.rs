//! The master's audit of the archive, which compares the segment lists with the stored objects, and repairs what it can
//! without declaring any message lost. It runs when the broker becomes master, when a new fault is detected, and often
//! enough that a lost recent segment can still be rebuilt from the commit log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use minimq_archive::Segment;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::Ownership;

use super::Archiver;
use super::rounds::{Backoff, Job};

const AUDIT_INTERVAL: Duration = Duration::from_secs(3600);
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// A failed audit is retried after this multiple of its duration. Nothing is uploaded during an audit, so retries must
/// leave time for uploads.
const BACKOFF_FACTOR: u32 = 10;
/// The placeholder topic under which a failure of the object listing is reported.
const ALL_TOPICS: &str = "";

#[derive(Default)]
pub(super) struct Audit {
    next_due: Option<Instant>,
    /// The names of the damaged objects, and of the topics with holes, that the last audit knew of.
    known_faults: BTreeSet<String>,
    /// Whether [`Archiver::audit_without_archived_topics`] has succeeded. Only that function uses this field and
    /// `backoff`.
    has_listed: bool,
    backoff: Backoff,
}

impl Archiver {
    pub(super) async fn audit_if_due(self: &Arc<Self>, audit: &mut Audit) -> Result<(), Refusal> {
        let mut faults = BTreeSet::from_iter(self.reads.holes().into_keys());
        faults.extend(self.state.lock().damaged_segments.keys().cloned());
        let is_due = audit
            .next_due
            .is_none_or(|next_due| next_due <= Instant::now())
            || !faults.is_subset(&audit.known_faults);
        // Forget repaired faults, so that a fault counts as new if it recurs.
        audit.known_faults.retain(|fault| faults.contains(fault));
        // On a new master, postpone the audit until the consume queues are complete.
        if !is_due || self.log.awaits_messages() {
            return Ok(());
        }
        let _write_guard = self.write_lock.lock().await;
        self.check_owner().await?;
        let started = Instant::now();
        let mut failures = BTreeMap::new();
        match self.list_objects().await {
            Ok(topics) => {
                self.record_stray_manifests(&topics);
                for (topic, objects) in topics {
                    if self.is_in_use(&topic)
                        && let Err(refusal) = self.audit_topic(&topic, &objects).await
                    {
                        failures.insert(topic, refusal);
                    }
                }
            }
            Err(refusal) => _ = failures.insert(ALL_TOPICS.to_owned(), refusal),
        }
        let delay = if failures.is_empty() {
            AUDIT_INTERVAL
        } else {
            // `check_owner` probes the storage. If the whole storage is down, `?` returns before `next_due` is set, so
            // that the audit runs as soon as the outage ends.
            self.check_owner().await?;
            (started.elapsed() * BACKOFF_FACTOR).clamp(MIN_BACKOFF, AUDIT_INTERVAL)
        };
        *audit = Audit {
            next_due: Some(Instant::now() + delay),
            known_faults: faults,
            ..Audit::default()
        };
        self.retain_job_errors(Job::Audit, |topic| failures.contains_key(topic));
        for (topic, refusal) in failures {
            self.record_job_outcome(Job::Audit, &topic, Err(refusal));
        }
        Ok(())
    }

    /// Replaces the audit while no topic is archived. Lists the objects once, to find manifests that deleted topics
    /// have left behind. A failure is retried, but not reported.
    pub(super) async fn audit_without_archived_topics(&self, audit: &mut Audit) {
        audit.next_due = None;
        let has_written_marker = self
            .archived
            .owner()
            .is_some_and(|owner| owner.ownership == Ownership::Marked);
        if audit.has_listed
            || !audit.backoff.has_elapsed()
            || !has_written_marker
            || !self.is_writable_master()
        {
            return;
        }
        if self.check_owner().await.is_ok()
            && let Ok(topics) = self.list_objects().await
        {
            self.record_stray_manifests(&topics);
            audit.has_listed = true;
        } else {
            audit.backoff.record_failure();
        }
    }

    /// Records the topics that have a manifest but no segments, and do not exist at this broker. Such a topic may have
    /// been deleted during an outage of the archive, so the expiry task has yet to write the deletion into its
    /// manifest.
    ///
    /// A topic that still has segments is left alone, because the store may come from a backup taken before the topic
    /// was created.
    fn record_stray_manifests(&self, topics: &BTreeMap<String, Vec<Segment>>) {
        for (topic, objects) in topics {
            if objects.is_empty() && !self.log.tables().topics.contains(topic) {
                self.state.lock().stray_manifests.insert(topic.clone());
            }
        }
    }

    /// Fills gaps in the topic's segment list with the stored `objects`, and rebuilds missing or damaged segments from
    /// the commit log.
    async fn audit_topic(
        self: &Arc<Self>,
        topic: &str,
        objects: &[Segment],
    ) -> Result<(), Refusal> {
        // Keep expiry from running during the repair.
        let _expiry_guard = self.manifests.lock().await;
        let repair = self.plan_repair(topic, objects).await?;
        let missing = self
            .run_blocking(move |archiver| archiver.write_repair(repair))
            .await?;
        let to_rebuild = {
            let damaged = &mut self.state.lock().damaged_segments;
            damaged.extend(
                missing
                    .into_iter()
                    .map(|segment| (segment.name(topic), (topic.to_owned(), segment))),
            );
            Vec::from_iter(
                damaged
                    .values()
                    .filter(|(segment_topic, _)| segment_topic == topic)
                    .map(|(_, segment)| *segment),
            )
        };
        self.refill(topic, &to_rebuild).await
    }

    /// Rechecks the known holes, and forgets the repaired ones. Never waits: the reads continue, and a later round
    /// finds their results in the cache.
    pub(super) fn forget_repaired_holes(&self) {
        for (topic, hole) in self.reads.holes() {
            // The check itself removes a repaired hole from the list.
            let _ = self
                .reads
                .check_and_record_hole(&topic, hole)
                .now_or_never();
        }
    }
}
