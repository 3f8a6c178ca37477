//! Deletes the objects of retired segments. One that cannot be deleted stays retired, and is tried again with its topic's next batch.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_archive::Segment;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::ArchiveEdit;

use super::rounds::Job;
use super::{Archiver, SHORT_CALL};

/// An object outlasts its place in the list by this time, or by `archiveDelayMillis`. Running reads end in it, and the slaves of an
/// `ASYNC_MASTER` learn of the change.
const DELAY: Duration = Duration::from_secs(60);
/// So that other topics get their turn while a large one is deleted.
const DELETIONS_A_ROUND: usize = 64;

/// The batch of each topic.
pub(super) type Deletions = BTreeMap<String, Batch>;

/// Segments that were retired at some time.
pub(super) struct Batch {
    segments: Vec<Segment>,
    found: Instant,
    log_end: i64,
    has_failed: bool,
}

impl Archiver {
    pub(super) fn find_retired(&self, deletions: &mut Deletions) {
        deletions.retain(|_, batch| !batch.segments.is_empty());
        for topic in self.archived.topics() {
            if self.archived.look(&topic, |entry| entry.retired.is_empty()) == Some(false) {
                deletions.entry(topic).or_insert_with_key(|topic| Batch {
                    segments: self.entry(topic).retired.into_values().collect(),
                    found: Instant::now(),
                    log_end: self.log.end(),
                    has_failed: false,
                });
            }
        }
        self.retain_faults(Job::Deletion, |topic| deletions.contains_key(topic));
    }

    /// Deletes some objects of each batch, once nothing can bring their segments back.
    pub(super) async fn delete_objects(self: &Arc<Self>, deletions: &mut Deletions) {
        let delay = DELAY.min(Duration::from_millis(
            self.config.get().archive.delay_ms as u64,
        ));
        for (topic, batch) in deletions {
            if batch.found.elapsed() < delay || batch.log_end > self.safe_end() {
                continue;
            }
            let rest = batch.segments.len().saturating_sub(DELETIONS_A_ROUND);
            let outcome = self
                .delete_retired(topic, batch.segments.split_off(rest))
                .await;
            batch.has_failed |= outcome.is_err();
            if outcome.is_err() || rest == 0 && !batch.has_failed {
                self.show_outcome(Job::Deletion, topic, outcome);
            }
        }
    }

    async fn delete_retired(
        self: &Arc<Self>,
        topic: &str,
        mut segments: Vec<Segment>,
    ) -> Result<(), Refusal> {
        let place = self.place()?;
        self.check_owner().await?;
        // Another master may have replaced the tables since the batch was made.
        segments.retain(|segment| {
            self.archived.look(topic, |entry| {
                entry.retired.contains_key(&segment.upload_id)
            }) == Some(true)
        });
        let delete = |segment: Segment| async move {
            self.call(SHORT_CALL, place.delete(&segment.name(topic)))
                .await
                .map(|()| segment.upload_id)
        };
        let outcomes = join_all(segments.into_iter().map(delete)).await;
        // In a folder that has been unmounted meanwhile, every deletion succeeds.
        self.check_owner().await?;
        let marks = outcomes.iter().flatten().copied().collect();
        self.edit(topic, |_| vec![ArchiveEdit::Deleted(marks)])
            .await?;
        outcomes
            .into_iter()
            .try_for_each(|outcome| outcome.map(drop))
    }
}
