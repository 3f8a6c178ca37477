//! Uploads each topic's backlog as a segment. A backlog is *due* for upload when it is old, keeps log files from being
//! deleted, or is large enough. Its messages count as archived only once the segment is listed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use minimq_archive::Segment;
use minimq_store::PhysicalOffset;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::state::{ArchiveEdit, ArchivedTopic, Change, LowWatermark};

use super::backlog::Backlog;
use super::build::BuiltSegment;
use super::losses::{count_offsets, loss_edits};
use super::rounds::{Backoff, Job};
use super::{Archiver, HOUR_MS, SHORT_TIMEOUT, write_edits};

/// Objects are written in parts of this size, each of which must complete within `PART_TIMEOUT`.
const PART_LEN: usize = 8 << 20;
const PART_TIMEOUT: Duration = Duration::from_secs(60);
/// While producers send, an upload that is not urgent waits this many times as long as the last segment took to build.
const THROTTLE_FACTOR: u32 = 15;
/// A backlog is due after half of the log's retention time at the latest. That half counts as at least this long, so
/// that messages are still batched with `fileReservedTime=0`.
const MIN_HALF_RETENTION_MS: i64 = 1_000;

#[derive(Default)]
pub(super) struct Uploads {
    throttled_until: Option<Instant>,
    /// The topics whose last upload has failed.
    failing: BTreeMap<String, Backoff>,
    /// The topic and segment of the last upload, if it was not listed. Its object must be deleted, because it may exist
    /// even if the storage reported a failure.
    unlisted: Option<(String, Segment)>,
}

impl Archiver {
    /// Uploads one segment of each topic that is due, the oldest first.
    pub(super) async fn upload_due(self: &Arc<Self>, uploads: &mut Uploads) -> Result<(), Refusal> {
        let backlogs = self.state.lock().backlogs.clone();
        let mut due: Vec<_> = backlogs
            .iter()
            .filter(|(_, backlog)| self.is_due(backlog, uploads))
            .collect();
        due.sort_by_key(|(_, backlog)| backlog.first_log_offset);
        uploads
            .failing
            .retain(|topic, _| backlogs.contains_key(topic));
        self.retain_job_errors(Job::Upload, |topic| backlogs.contains_key(topic));
        due.retain(|(topic, _)| uploads.failing.get(*topic).is_none_or(Backoff::has_elapsed));
        for (topic, backlog) in due {
            // A backlog is stale if it was measured before the topic's last upload.
            if backlog.from != self.unarchived_from(topic) || !self.is_due(backlog, uploads) {
                continue;
            }
            let _write_guard = self.write_lock.lock().await;
            self.check_owner().await?;
            self.delete_unlisted(uploads).await;
            let outcome = self.upload(topic, uploads).await;
            match &outcome {
                Ok(()) => _ = uploads.failing.remove(topic),
                Err(refusal) if refusal.is_transient() => return outcome,
                Err(_) => uploads
                    .failing
                    .entry(topic.clone())
                    .or_default()
                    .record_failure(),
            }
            self.record_job_outcome(Job::Upload, topic, outcome);
        }
        if uploads.unlisted.is_some() {
            let _write_guard = self.write_lock.lock().await;
            self.check_owner().await?;
            self.delete_unlisted(uploads).await;
        }
        Ok(())
    }

    fn is_due(&self, backlog: &Backlog, uploads: &Uploads) -> bool {
        let config = self.config.get();
        let half_retention_ms =
            (config.store.file_reserved_time * HOUR_MS / 2).max(MIN_HALF_RETENTION_MS);
        let delay_ms = config.archive.delay_ms.min(half_retention_ms);
        let age_ms = |first_ms: i64| self.clock.now_ms().saturating_sub(first_ms).max(0);
        let is_old = backlog
            .first_ms
            .is_none_or(|first_ms| age_ms(first_ms) >= delay_ms);
        // This broker or a slave wants to delete log files that hold part of the backlog. `None` (nothing to delete)
        // compares lowest.
        let blocks_deletion = self
            .log
            .local_deletion_offset()
            .max(self.log.slave_deletion_offset())
            > Some(backlog.first_log_offset);
        let is_full = backlog.bytes >= config.archive.segment_bytes.0;
        let is_unthrottled = uploads
            .throttled_until
            .is_none_or(|until| until <= Instant::now());
        backlog.first_log_offset < self.durable_end()
            && (is_old || blocks_deletion || is_full && is_unthrottled)
    }

    async fn upload(self: &Arc<Self>, topic: &str, uploads: &mut Uploads) -> Result<(), Refusal> {
        let started = Instant::now();
        let end_before = self.log.end();
        let name = topic.to_owned();
        let max_bytes = self.config.get().archive.segment_bytes.0 as usize;
        let build = move |archiver: &Self| {
            archiver.build(&name, archiver.unarchived_from(&name)..i64::MAX, max_bytes)
        };
        let Some(mut built) = self.run_blocking(build).await? else {
            return Ok(());
        };
        // If the log grew during the build, producers are sending, so delay the next upload.
        let throttled_until = (self.log.end() > end_before)
            .then(|| Instant::now() + started.elapsed() * THROTTLE_FACTOR);
        // If all records were damaged, there is no segment to store. `commit_segment` still records their loss.
        if let Some(segment) = built.segment {
            uploads.unlisted = Some((topic.to_owned(), segment));
            self.store_object(&segment.name(topic), std::mem::take(&mut built.parts))
                .await?;
            // Check again: the archive's folder may have been unmounted during the upload, or another broker may have
            // taken the archive over.
            self.check_owner().await?;
        }
        let name = topic.to_owned();
        let is_listed = self
            .run_blocking(move |archiver| archiver.commit_segment(&name, built))
            .await?;
        if let Some((_, segment)) = uploads.unlisted.take_if(|_| is_listed) {
            let mut state = self.state.lock();
            state.uploaded_segments += 1;
            state.uploaded_bytes += segment.length;
        }
        uploads.throttled_until = throttled_until;
        Ok(())
    }

    pub(super) async fn store_object(&self, name: &str, parts: Vec<Bytes>) -> Result<(), Refusal> {
        let mut upload = self.storage()?.upload(name);
        for mut part in parts {
            while !part.is_empty() {
                let bytes = part.split_to(part.len().min(PART_LEN));
                self.with_timeout(PART_TIMEOUT, upload.write(bytes)).await?;
            }
        }
        self.with_timeout(PART_TIMEOUT, upload.finish()).await
    }

    /// Lists an uploaded segment in the journal. The segment was built and uploaded without the journal's lock, so the
    /// topic's archived end may have moved meanwhile, or the topic may have been deleted. In either case, this lists
    /// nothing and returns `false`.
    fn commit_segment(&self, topic: &str, built: BuiltSegment) -> Result<bool, Refusal> {
        let mut writer = self.log.writer()?;
        let start = PhysicalOffset(built.log_range.start);
        // The store remembers a topic's deletion only while the log has the deleted messages. So a deletion cannot be
        // ruled out once the segment's start has left the log.
        let may_be_deleted =
            self.store.is_deleted(topic, start) || start < self.store.log().min_offset();
        let edits = self.archived.with_entry(topic, |entry| {
            (entry.end() == built.previous_end).then(|| edits_for(entry, &built))
        });
        let Some(edits) = edits.flatten().filter(|_| !may_be_deleted) else {
            return Ok(false);
        };
        if let Some(watermark) = self.watermark_after_pause(topic, &built) {
            let changes =
                Change::raise_low_watermark(&watermark, topic, writer.max_queues_per_change());
            writer.write(changes)?;
        }
        write_edits(&mut writer, topic, edits)?;
        if !built.damaged.is_empty() {
            tracing::error!(
                topic,
                messages = count_offsets(&built.damaged),
                log = ?built.log_range,
                "damaged messages are left out of the archive"
            );
        }
        Ok(true)
    }

    /// The low watermark to set when archiving of a topic resumes, or `None` if none is needed.
    ///
    /// For example, a queue was archived up to offset 100, archiving was turned off, and those messages expired. The
    /// messages 100..500 were never archived, and expired with the log. When archiving resumes, the new segment starts
    /// at 500. A queue has only one range of archived offsets, which would now span the gap, and readers would report
    /// missing data. Raising the watermark to 500 hides the gap.
    fn watermark_after_pause(&self, topic: &str, built: &BuiltSegment) -> Option<LowWatermark> {
        let watermark = self.log.tables().low_watermarks.get(topic)?;
        let entry = self.entry(topic);
        let mut first_offsets = BTreeMap::from_iter(
            built
                .queues
                .iter()
                .map(|(id, offsets)| (*id, offsets.start)),
        );
        // Raise a queue's watermark only if its archived messages have all expired, and an unrecorded gap precedes the
        // new segment.
        first_offsets.retain(|id, start| {
            let watermark_offset = watermark.first_offset(*id);
            entry
                .queues
                .get(id)
                .is_some_and(|listed| listed.end <= watermark_offset)
                && entry.losses.skip_lost(*id, watermark_offset) < *start
        });
        (!first_offsets.is_empty()).then_some(LowWatermark {
            first_offsets,
            ..watermark
        })
    }

    /// If the deletion fails, the object stays as an orphan.
    async fn delete_unlisted(&self, uploads: &mut Uploads) {
        if let Some((topic, segment)) = uploads.unlisted.take()
            && let Some(storage) = &self.storage
            && self
                .archived
                .with_entry(&topic, |entry| entry.has(&segment))
                != Some(true)
        {
            let _ = self
                .with_timeout(SHORT_TIMEOUT, storage.delete(&segment.name(&topic)))
                .await;
        }
    }
}

/// The journal edits for a new segment. They may span several records, and a crash may keep only the first ones.
/// Listing the segment allows its log files to be deleted, so the queues' offset ranges must be recorded before it.
fn edits_for(entry: &ArchivedTopic, built: &BuiltSegment) -> Vec<ArchiveEdit> {
    let queues = built.queues.iter().map(|(id, offsets)| {
        let first = entry
            .queues
            .get(id)
            .map_or(offsets.start, |known| known.start.min(offsets.start));
        (*id, first..offsets.end)
    });
    let mut edits = vec![
        ArchiveEdit::Queues(queues.collect()),
        ArchiveEdit::Added(Vec::from_iter(built.segment)),
    ];
    if !built.damaged.is_empty() {
        edits.extend(loss_edits(
            &built.damaged,
            built.log_range.end,
            entry.lost + count_offsets(&built.damaged),
        ));
    }
    edits
}
