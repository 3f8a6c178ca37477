//! The status of the archiver, for health checks, metrics and `mqadmin`. It is computed from memory, so nothing here
//! waits for I/O.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_protocol::body::TopicRetention;

use crate::config::WhenDiskFull;
use crate::state::ArchivedTopic;

use super::Archiver;
use super::backlog::Backlog;
use super::rounds::Job;

/// How long the commit log cleaner may be blocked by a pending upload before that is reported as a problem.
const MAX_CLEANER_WAIT: Duration = Duration::from_secs(60);

/// The counters start at zero when the broker starts.
#[derive(Debug)]
pub(crate) struct ArchiveStatus {
    pub(crate) location: Option<String>,
    /// Whether the archive is read-only until an operator runs `mqadmin archive adopt`.
    pub(crate) is_read_only: bool,
    pub(crate) problem: Option<String>,
    /// Bytes of the commit log that are due for deletion, but are kept until their messages are archived.
    pub(crate) held_bytes: i64,
    pub(crate) uploaded_segments: u64,
    pub(crate) uploaded_bytes: u64,
    pub(crate) failures: u64,
    /// The number of objects that still await deletion, because their segments have expired or their topics were
    /// deleted.
    pub(crate) awaiting_deletion: usize,
    pub(crate) topics: Vec<TopicRetention>,
}

impl Archiver {
    pub(crate) fn status(&self) -> ArchiveStatus {
        let backlogs = self.state.lock().backlogs.clone();
        let mut topic_names = BTreeSet::from_iter(self.archived.topics());
        let awaiting_deletion = topic_names
            .iter()
            .filter_map(|topic| self.archived.with_entry(topic, |entry| entry.retired.len()))
            .sum();
        topic_names.retain(|topic| self.is_in_use(topic));
        topic_names.extend(backlogs.keys().cloned());
        let topics = topic_names
            .iter()
            .map(|topic| self.topic_status(topic, backlogs.get(topic)))
            .collect();
        let is_read_only = self.awaits_adoption();
        let problem = self.problem();
        let bytes_due_for_deletion = self
            .log
            .local_deletion_offset()
            .map(|below| below - self.store.log().min_offset().get());
        let state = self.state.lock();
        ArchiveStatus {
            location: self.storage.as_ref().map(ToString::to_string),
            is_read_only,
            problem,
            held_bytes: state
                .cleaner_blocked
                .and(bytes_due_for_deletion)
                .unwrap_or(0),
            uploaded_segments: state.uploaded_segments,
            uploaded_bytes: state.uploaded_bytes,
            failures: state.failure_count,
            awaiting_deletion,
            topics,
        }
    }

    pub(super) fn is_in_use(&self, topic: &str) -> bool {
        self.archived.with_entry(topic, ArchivedTopic::is_in_use) == Some(true)
    }

    pub(super) fn topic_status(&self, topic: &str, backlog: Option<&Backlog>) -> TopicRetention {
        let all_segments = self.archived.segments(topic);
        let segments = self.reads.unexpired(topic, &all_segments).segments;
        let entry = self.entry(topic);
        let low_watermarks = &self.log.tables().low_watermarks;
        let messages_per_queue = entry.queues.iter().map(|(&id, offsets)| {
            let first = offsets
                .start
                .max(low_watermarks.first_queue_offset(topic, id));
            entry.losses.count_not_lost(id, first..offsets.end)
        });
        let mut status = TopicRetention::default();
        status.topic = topic.to_owned();
        status.is_archived = true;
        status.hours = self.retention_hours(topic);
        status.segments = segments.len() as i64;
        status.expired_segments = (all_segments.len() - segments.len()) as i64;
        status.messages = messages_per_queue.sum();
        status.bytes = segments.iter().map(|segment| segment.length as i64).sum();
        status.waiting_messages = backlog.map_or(0, |backlog| backlog.messages);
        status.waiting_since_ms = backlog.and_then(|backlog| backlog.first_ms);
        status.lost_messages = entry.lost;
        if status.messages > 0 {
            // The first segment may begin with messages that the low watermark hides.
            let watermark_ms = low_watermarks
                .get(topic)
                .map(|watermark| watermark.before_ms);
            status.archive_first_ms =
                watermark_ms.max(segments.first().map(|first| first.first_ms));
            status.archive_last_ms = segments.last().map(|last| last.last_ms);
        }
        status
    }

    pub(crate) fn problem(&self) -> Option<String> {
        let Some(cause) = self
            .missing_storage_problem()
            .or_else(|| self.upload_problem())
        else {
            // Uploads work, but another job may be failing for a single topic.
            let topic_error = self.state.lock().topic_errors.values().next().cloned();
            return topic_error
                .map(|why| format!("the archive fails in part, and uploads go on: {why}"));
        };
        let when_full = match self.config.get().archive.when_disk_full {
            WhenDiskFull::Hold => "sends are refused (archiveWhenDiskFull=HOLD)",
            WhenDiskFull::Drop => "they are lost (archiveWhenDiskFull=DROP)",
        };
        Some(format!(
            "{cause}. The log keeps the messages that the archive lacks until the disk is full, and then {when_full}"
        ))
    }

    fn missing_storage_problem(&self) -> Option<String> {
        if self.storage.is_some() {
            return None;
        }
        let backlogged_topic = self.state.lock().backlogs.keys().next().cloned();
        let topic = backlogged_topic.or_else(|| {
            self.archived
                .topics()
                .into_iter()
                .find(|topic| self.is_in_use(topic))
        })?;
        Some(format!(
            "topic {topic} needs the archive, but this broker has none: set archiveLocation, and restart it"
        ))
    }

    fn upload_problem(&self) -> Option<String> {
        let state = self.state.lock();
        let upload_error = state
            .topic_errors
            .iter()
            .find_map(|((job, _), why)| (*job == Job::Upload).then_some(why));
        if let Some(failure) = state.last_failure.as_ref().or(upload_error) {
            return Some(format!("the archive fails: {failure}"));
        }
        let (at, _) = state
            .cleaner_blocked
            .filter(|(_, since)| since.elapsed() >= MAX_CLEANER_WAIT)?;
        Some(format!(
            "the archive is behind: the log at offset {at} is due for deletion, but is not archived. Check `mqadmin \
             archive describe`, and that all members have the same fileReservedTime and deadLetterReserveTime"
        ))
    }
}
