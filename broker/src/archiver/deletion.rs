//! Deletes the objects of retired segments. If a deletion fails, the segment stays retired, and a later round tries
//! again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_archive::Segment;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::ArchiveEdit;

use super::rounds::Job;
use super::{Archiver, SHORT_TIMEOUT};

/// The delay between retiring a segment and deleting its object, unless `archiveDelayMillis` is shorter. It lets
/// running reads finish, and the slaves of an `ASYNC_MASTER` learn of the change.
const DELETION_DELAY: Duration = Duration::from_secs(60);
/// Limit for one topic, so that deleting a large topic does not starve the others.
const MAX_DELETIONS_PER_ROUND: usize = 64;

pub(super) type Deletions = BTreeMap<String, DeletionBatch>;

/// One topic's segments that await a deletion attempt. All were already retired when the batch was created.
pub(super) struct DeletionBatch {
    segments: Vec<Segment>,
    created_at: Instant,
    /// The end of the commit log when the batch was created. Once the log is durable up to here, no crash or failover
    /// can undo the retirement.
    log_end: i64,
    has_failed: bool,
}

impl Archiver {
    pub(super) fn collect_deletion_batches(&self, deletions: &mut Deletions) {
        deletions.retain(|_, batch| !batch.segments.is_empty());
        for topic in self.archived.topics() {
            let has_retired_segments = self
                .archived
                .with_entry(&topic, |entry| !entry.retired.is_empty());
            if has_retired_segments == Some(true) {
                deletions
                    .entry(topic)
                    .or_insert_with_key(|topic| DeletionBatch {
                        segments: self.entry(topic).retired.into_values().collect(),
                        created_at: Instant::now(),
                        log_end: self.log.end(),
                        has_failed: false,
                    });
            }
        }
        self.retain_job_errors(Job::Deletion, |topic| deletions.contains_key(topic));
    }

    pub(super) async fn delete_objects(self: &Arc<Self>, deletions: &mut Deletions) {
        let delay = DELETION_DELAY.min(Duration::from_millis(
            self.config.get().archive.delay_ms as u64,
        ));
        for (topic, batch) in deletions {
            if batch.created_at.elapsed() < delay || batch.log_end > self.durable_end() {
                continue;
            }
            let left_for_later = batch.segments.len().saturating_sub(MAX_DELETIONS_PER_ROUND);
            let outcome = self
                .delete_retired(topic, batch.segments.split_off(left_for_later))
                .await;
            batch.has_failed |= outcome.is_err();
            // Report a failure at once. Report success, which clears the topic's error, only when the whole batch has
            // succeeded.
            if outcome.is_err() || left_for_later == 0 && !batch.has_failed {
                self.record_job_outcome(Job::Deletion, topic, outcome);
            }
        }
    }

    /// Deletes the segments' objects, provided that this broker owns the archive, and records which ones are gone.
    /// Returns the first error.
    async fn delete_retired(
        self: &Arc<Self>,
        topic: &str,
        mut segments: Vec<Segment>,
    ) -> Result<(), Refusal> {
        let storage = self.storage()?;
        self.check_owner().await?;
        // Another broker may have been master since the batch was created, and listed some of the segments again.
        segments.retain(|segment| {
            self.archived.with_entry(topic, |entry| {
                entry.retired.contains_key(&segment.upload_id)
            }) == Some(true)
        });
        let delete = |segment: Segment| async move {
            self.with_timeout(SHORT_TIMEOUT, storage.delete(&segment.name(topic)))
                .await
                .map(|()| segment.upload_id)
        };
        let outcomes = join_all(segments.into_iter().map(delete)).await;
        // Check again, because in a folder that was unmounted meanwhile, every deletion appears to succeed.
        self.check_owner().await?;
        let deleted_upload_ids = outcomes.iter().flatten().copied().collect();
        self.edit(topic, |_| vec![ArchiveEdit::Deleted(deleted_upload_ids)])
            .await?;
        outcomes
            .into_iter()
            .try_for_each(|outcome| outcome.map(drop))
    }
}
