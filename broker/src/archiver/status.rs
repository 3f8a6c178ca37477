//! What health, metrics and `mqadmin` show. Nothing here waits for the disk or the archive.

use std::collections::BTreeSet;
use std::time::Duration;

use minimq_protocol::body::TopicRetention;

use crate::config::WhenDiskFull;
use crate::state::ArchivedTopic;

use super::Archiver;
use super::backlog::Backlog;
use super::rounds::Job;

/// The cleaner may wait this long for one upload before that counts as trouble.
const LONGEST_HOLD: Duration = Duration::from_secs(60);

/// The archive as one member sees it. The counters begin at its start.
#[derive(Debug)]
pub(crate) struct ArchiveStatus {
    pub(crate) location: Option<String>,
    /// It writes and deletes nothing until an operator adopts the archive.
    pub(crate) is_read_only: bool,
    pub(crate) trouble: Option<String>,
    /// Bytes of the log that the cleaner's next round would delete if the archive had their messages.
    pub(crate) held_bytes: i64,
    pub(crate) uploaded_segments: u64,
    pub(crate) uploaded_bytes: u64,
    pub(crate) failures: u64,
    /// Objects of expired segments and deleted topics.
    pub(crate) awaiting_deletion: usize,
    pub(crate) topics: Vec<TopicRetention>,
}

impl Archiver {
    pub(crate) fn status(&self) -> ArchiveStatus {
        let backlogs = self.findings.lock().backlogs.clone();
        let mut names = BTreeSet::from_iter(self.archived.topics());
        let awaiting_deletion = names
            .iter()
            .filter_map(|topic| self.archived.look(topic, |entry| entry.retired.len()))
            .sum();
        names.retain(|topic| self.is_in_use(topic));
        names.extend(backlogs.keys().cloned());
        let topics = names
            .iter()
            .map(|topic| self.topic_status(topic, backlogs.get(topic)))
            .collect();
        let is_read_only = self.awaits_adoption();
        let trouble = self.trouble();
        let due_bytes = self
            .log
            .wants_to_delete()
            .map(|below| below - self.store.log().min_offset().get());
        let findings = self.findings.lock();
        ArchiveStatus {
            location: self.place.as_ref().map(ToString::to_string),
            is_read_only,
            trouble,
            held_bytes: findings.held.and(due_bytes).unwrap_or(0),
            uploaded_segments: findings.uploaded_segments,
            uploaded_bytes: findings.uploaded_bytes,
            failures: findings.failures,
            awaiting_deletion,
            topics,
        }
    }

    pub(super) fn is_in_use(&self, topic: &str) -> bool {
        self.archived.look(topic, ArchivedTopic::is_in_use) == Some(true)
    }

    pub(super) fn topic_status(&self, topic: &str, backlog: Option<&Backlog>) -> TopicRetention {
        let listed = self.archived.segments(topic);
        let segments = self.reads.unexpired(topic, &listed).segments;
        let entry = self.entry(topic);
        let floors = &self.log.tables().floors;
        let counts = entry.queues.iter().map(|(&id, offsets)| {
            let first = offsets.start.max(floors.first(topic, id));
            entry.losses.count_not_lost(id, first..offsets.end)
        });
        let mut status = TopicRetention::default();
        status.topic = topic.to_owned();
        status.is_archived = true;
        status.hours = self.hours(topic);
        status.segments = segments.len() as i64;
        status.expired_segments = (listed.len() - segments.len()) as i64;
        status.messages = counts.sum();
        status.bytes = segments.iter().map(|segment| segment.length as i64).sum();
        status.waiting_messages = backlog.map_or(0, |backlog| backlog.messages);
        status.waiting_since_ms = backlog.and_then(|backlog| backlog.first_ms);
        status.lost_messages = entry.lost;
        if status.messages > 0 {
            // The floor may lie inside the first segment.
            let floor_ms = floors.get(topic).map(|floor| floor.before_ms);
            status.archive_first_ms = floor_ms.max(segments.first().map(|first| first.first_ms));
            status.archive_last_ms = segments.last().map(|last| last.last_ms);
        }
        status
    }

    /// Why the archive does not do its job, and what follows from that.
    pub(crate) fn trouble(&self) -> Option<String> {
        let Some(cause) = self.lack_of_place().or_else(|| self.failure()) else {
            let fault = self.findings.lock().faults.values().next().cloned();
            return fault.map(|why| format!("the archive fails in part, and uploads go on: {why}"));
        };
        let when_full = match self.config.get().archive.when_disk_full {
            WhenDiskFull::Hold => "sends are refused (archiveWhenDiskFull=HOLD)",
            WhenDiskFull::Drop => "they are lost (archiveWhenDiskFull=DROP)",
        };
        Some(format!(
            "{cause}. The log keeps the messages that the archive lacks until the disk is full, and then {when_full}"
        ))
    }

    fn lack_of_place(&self) -> Option<String> {
        if self.place.is_some() {
            return None;
        }
        let waiting = self.findings.lock().backlogs.keys().next().cloned();
        let topic = waiting.or_else(|| {
            self.archived
                .topics()
                .into_iter()
                .find(|topic| self.is_in_use(topic))
        })?;
        Some(format!(
            "topic {topic} needs the archive, but this broker has none: set archiveLocation, and restart it"
        ))
    }

    fn failure(&self) -> Option<String> {
        let findings = self.findings.lock();
        let of_upload = findings
            .faults
            .iter()
            .find_map(|((job, _), why)| (*job == Job::Upload).then_some(why));
        if let Some(failure) = findings.failure.as_ref().or(of_upload) {
            return Some(format!("the archive fails: {failure}"));
        }
        let (at, _) = findings
            .held
            .filter(|(_, since)| since.elapsed() >= LONGEST_HOLD)?;
        Some(format!(
            "the archive is behind: the log at offset {at} is due for deletion, but is not archived. Check `mqadmin archive describe`, and \
             that all members have the same fileReservedTime and deadLetterReserveTime"
        ))
    }
}
