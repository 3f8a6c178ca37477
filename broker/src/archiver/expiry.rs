//! Segments leave the archive in three steps: the topic's floor passes them, they are retired from the list, and their objects are
//! deleted.

use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Segment;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::ArchiveEdit;

use super::{Archiver, SHORT_CALL, write_edits};

const INTERVAL: Duration = Duration::from_secs(1);
/// An object outlasts its place in the list by this time, or by `archiveDelayMillis`. Running reads end in it, and the slaves of an
/// `ASYNC_MASTER` learn of the change.
const GRACE: Duration = Duration::from_secs(60);
/// So that uploads get their turn while a large topic is deleted.
const DELETIONS_A_ROUND: usize = 64;

/// What expiry remembers from round to round.
#[derive(Default)]
pub(super) struct Expiry {
    last_success: Option<Instant>,
    batch: Option<Batch>,
}

/// Segments that were retired at some time.
struct Batch {
    segments: Vec<(String, Segment)>,
    found: Instant,
    log_end: i64,
}

impl Archiver {
    pub(super) async fn expire(self: &Arc<Self>, expiry: &mut Expiry) -> Result<(), Refusal> {
        if expiry
            .last_success
            .is_some_and(|at| at.elapsed() < INTERVAL)
        {
            return Ok(());
        }
        let _turn = self.turn.lock().await;
        for topic in self.archived.topics() {
            self.raise_floor(&topic).await?;
            if !self.below_floor(&topic).is_empty() {
                self.blocking(move |archiver| {
                    let mut writer = archiver.log.writer()?;
                    write_edits(
                        &mut writer,
                        &topic,
                        [ArchiveEdit::Retired(archiver.below_floor(&topic))],
                    )
                })
                .await?;
            }
        }
        self.delete_objects(expiry.batch.get_or_insert_with(|| self.retired()))
            .await?;
        expiry.batch.take_if(|batch| batch.segments.is_empty());
        expiry.last_success = Some(Instant::now());
        Ok(())
    }

    fn below_floor(&self, topic: &str) -> Vec<Segment> {
        let floor = self.log.tables().floors.below(topic);
        self.archived
            .segments(topic)
            .iter()
            .take_while(|segment| segment.to <= floor)
            .copied()
            .collect()
    }

    fn retired(&self) -> Batch {
        let mut segments = Vec::new();
        for topic in self.archived.topics() {
            self.archived.look(&topic, |entry| {
                segments.extend(
                    entry
                        .retired
                        .values()
                        .map(|segment| (topic.clone(), *segment)),
                )
            });
        }
        Batch {
            segments,
            found: Instant::now(),
            log_end: self.log.end(),
        }
    }

    /// Deletes some objects of the batch, once nothing can bring their segments back.
    async fn delete_objects(self: &Arc<Self>, batch: &mut Batch) -> Result<(), Refusal> {
        let grace = GRACE.min(Duration::from_millis(
            self.config.get().archive.delay_ms as u64,
        ));
        if batch.segments.is_empty()
            || batch.found.elapsed() < grace
            || batch.log_end > self.safe_end()
        {
            return Ok(());
        }
        self.check_owner().await?;
        for _ in 0..DELETIONS_A_ROUND {
            let Some((topic, segment)) = batch.segments.last().cloned() else {
                break;
            };
            // Another master may have replaced the tables since the batch was made.
            if self
                .archived
                .look(&topic, |entry| entry.retired.contains_key(&segment.mark))
                == Some(true)
            {
                self.call(SHORT_CALL, self.place()?.delete(&segment.name(&topic)))
                    .await?;
                let deleted = ArchiveEdit::Deleted(vec![segment.mark]);
                self.blocking(move |archiver| {
                    write_edits(&mut archiver.log.writer()?, &topic, [deleted])
                })
                .await?;
            }
            batch.segments.pop();
        }
        Ok(())
    }
}
