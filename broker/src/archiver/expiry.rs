//! Segments leave the archive in three steps: the topic's floor passes them, they are retired from the list, and their objects are
//! deleted. Unless they were purged, a grace period lies between the first two.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use minimq_archive::Segment;
use tokio::time::Instant;

use crate::base::{Refusal, runs_after};
use crate::state::{ArchiveEdit, ArchivedTopic, LowWatermark};

use super::deletion::Deletions;
use super::note::OpenNote;
use super::rounds::{Job, PAUSE};
use super::{Archiver, write_edits};

const INTERVAL: Duration = Duration::from_secs(1);
/// The grace period is counted in so many steps. Each rewrites the topic's note, and a restart loses at most one.
const GRACE_STEPS: u32 = 24;

impl Archiver {
    /// Ends when the broker stops.
    pub(super) async fn keep_expiring(self: &Arc<Self>) {
        let mut deletions = Deletions::default();
        let mut pause = PAUSE;
        while runs_after(&self.stopping, pause).await {
            pause = PAUSE;
            if !self.is_leading() || !self.has_seen_own_marker() {
                // Another master may change the notes.
                self.notes.lock().await.0.clear();
                deletions = Deletions::default();
                self.retain_faults(Job::Expiry, |_| false);
                self.retain_faults(Job::Deletion, |_| false);
            } else if self.findings.lock().failure.is_none() {
                // In this order, so that a note calls a segment gone before the list forgets it.
                self.find_retired(&mut deletions);
                self.open_stray_notes().await;
                self.expire().await;
                self.delete_objects(&mut deletions).await;
                pause = INTERVAL;
            }
        }
    }

    async fn expire(self: &Arc<Self>) {
        let mut topics = BTreeSet::from_iter(self.archived.topics());
        topics.extend(self.notes.lock().await.0.keys().cloned());
        self.retain_faults(Job::Expiry, |topic| topics.contains(topic));
        for topic in topics {
            let outcome = self.expire_topic(&topic).await;
            self.show_outcome(Job::Expiry, &topic, outcome);
        }
    }

    async fn expire_topic(self: &Arc<Self>, topic: &str) -> Result<(), Refusal> {
        let mut notes = self.notes.lock().await;
        let is_in_use = self.is_in_use(topic);
        let raised = self.raise_floor(topic).await;
        let purged = self
            .archived
            .look(topic, |entry| Some(entry.purged.as_ref()?.below));
        self.retire_below(topic, purged.flatten().unwrap_or(0))
            .await?;
        let open = self.open_note(&mut notes, topic).await?;
        self.retire_below(topic, self.count_grace(topic, open))
            .await?;
        if !open.is_current(self.log.tables()) {
            self.save_note(topic, open).await?;
        }
        if !is_in_use && self.archived.look(topic, |_| ()).is_none() {
            notes.0.remove(topic);
        }
        raised
    }

    /// Returns the log offset up to which the grace period is over. It counts only the monotonic time for which a master has run.
    fn count_grace(&self, topic: &str, open: &mut OpenNote) -> i64 {
        let grace = Duration::from_millis(self.config.get().archive.grace_ms as u64);
        let segments = self.archived.segments(topic);
        let expired = ending_by(&segments, self.log.tables().floors.below(topic));
        let times = &mut open.note.expired;
        times.retain(|end, _| {
            expired
                .binary_search_by_key(end, |segment| segment.to)
                .is_ok()
        });
        let elapsed = open.counted_at.elapsed();
        if times.is_empty() || elapsed >= grace / GRACE_STEPS {
            open.counted_at = Instant::now();
            times.values_mut().for_each(|time| *time += elapsed);
            if let Some(last) = expired.last() {
                times.entry(last.to).or_default();
            }
        }
        let over = times.iter().rfind(|(_, time)| **time >= grace);
        over.map_or(0, |(end, _)| *end)
    }

    async fn retire_below(self: &Arc<Self>, topic: &str, below: i64) -> Result<(), Refusal> {
        if ending_by(&self.archived.segments(topic), below).is_empty() {
            return Ok(());
        }
        self.edit(topic, move |entry| {
            vec![ArchiveEdit::Retired(
                ending_by(&entry.segments, below).to_vec(),
            )]
        })
        .await
    }

    pub(super) fn without_purge_floor(&self) -> Vec<String> {
        let lacks_it = |entry: &ArchivedTopic| entry.is_in_use() && entry.purged.is_none();
        let mut topics = self.archived.topics();
        topics.retain(|topic| self.archived.look(topic, lacks_it) == Some(true));
        topics
    }

    /// Makes the present floors of newly archived topics final. Whatever raises them from now on is expiry, unless a purge says otherwise.
    pub(super) fn tell_purges_from_expiry(&self) -> Result<(), Refusal> {
        let mut writer = self.log.writer()?;
        for topic in self.without_purge_floor() {
            let mut floor = self.log.tables().floors.get(&topic).unwrap_or_default();
            floor.below = floor.below.max(LowWatermark::LOWEST);
            write_edits(&mut writer, &topic, [ArchiveEdit::Purged(floor)])?;
        }
        Ok(())
    }
}

fn ending_by(segments: &[Segment], end: i64) -> &[Segment] {
    &segments[..segments.partition_point(|segment| segment.to <= end)]
}
