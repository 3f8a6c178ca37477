//! Keeps the commit log's cleaner from deleting messages that are not archived yet. Every member computes the offset to
//! retain from its own tables and consume queues, and never waits for the archive's storage. With
//! `archiveWhenDiskFull=DROP`, unarchived messages are deleted after all if the disk is full and the archive is
//! failing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::name;
use tokio::time::Instant;

use super::losses::{count_offsets, loss_edits};
use super::{Archiver, write_edits};
use crate::base::Refusal;
use crate::config::WhenDiskFull;
use crate::state::{ArchiveEdit, ChangeCursor, archive_retention_hours, topic_retention_hours};

/// The delay after a backlog scan is the scan's duration times this factor. That bounds the share of time spent
/// scanning, even with thousands of topics.
const SCAN_DELAY_FACTOR: u32 = 50;
const MAX_SCAN_DELAY: Duration = Duration::from_secs(2);
const RETAIN_ALL: i64 = 0;
const RETAIN_NOTHING: i64 = i64::MAX;

pub(crate) struct RetentionHold {
    archiver: Arc<Archiver>,
    /// The topics whose retention time exceeds the commit log's, and which therefore need the archive.
    long_retention_topics: Arc<BTreeSet<String>>,
    topic_changes: ChangeCursor,
    /// The `fileReservedTime` and `deadLetterReserveTime` with which those topics were selected.
    retention_settings: Option<(i64, i64)>,
    next_scan: Instant,
    /// The commit log is retained from this offset on.
    retain_from: i64,
    /// A higher value for `retain_from`, and the end of the log when it was computed. The value applies only once the
    /// log is durable up to that end, because a crash could still lose the journal records that list the new segments.
    pending_raise: Option<(i64, i64)>,
    /// For a store restored from a backup: the end of its log at startup. Cleared once the journal has recorded the
    /// restore.
    restored_end: Option<i64>,
}

impl RetentionHold {
    pub(crate) fn new(archiver: Arc<Archiver>) -> Self {
        Self {
            long_retention_topics: Arc::default(),
            topic_changes: ChangeCursor::default(),
            retention_settings: None,
            next_scan: Instant::now(),
            retain_from: if archiver.archived.is_unused() {
                RETAIN_NOTHING
            } else {
                RETAIN_ALL
            },
            pending_raise: None,
            restored_end: archiver
                .restored_file()
                .exists()
                .then(|| archiver.log.end()),
            archiver,
        }
    }

    /// Recomputes the offset from which the log is retained, normally that of the oldest unarchived message.
    ///
    /// `expects_journal` is true on a slave that gets its tables from its master's journal. Not every master writes a
    /// journal.
    pub(crate) async fn advance(&mut self, expects_journal: bool) {
        // A store restored from a backup may share its archive with the broker that was backed up. Keep trying to
        // record the restore in the journal, so that all replicas know of it. `Ok(true)` means done.
        if let Some(end) = self.restored_end
            && self
                .archiver
                .run_blocking(move |archiver| archiver.record_restore(end))
                .await
                == Ok(true)
        {
            self.restored_end = None;
        }
        let is_behind_catalog = !self.archiver.log.catch_up.is_current();
        self.refresh_long_retention_topics();
        let archiver = self.archiver.clone();
        let journal = &archiver.log.journal;
        // Retain everything while the tables may be incomplete, since any topic may then need archiving.
        let lacks_tables = archiver.storage.is_some()
            && (is_behind_catalog
                || journal.gap().is_some()
                || expects_journal && !journal.is_source_of_tables());
        if lacks_tables {
            self.move_towards(RETAIN_ALL);
        } else if self.long_retention_topics.is_empty() && archiver.archived.is_empty() {
            if self.retain_from < RETAIN_NOTHING {
                archiver.state.lock().backlogs = Arc::default();
                self.move_towards(RETAIN_NOTHING);
            }
        } else if self.next_scan <= Instant::now() {
            let started = Instant::now();
            let topics = self.long_retention_topics.clone();
            let needed_from = archiver
                .run_blocking(move |archiver| Ok(archiver.scan_backlogs(&topics)))
                .await;
            self.move_towards(needed_from.unwrap_or(RETAIN_ALL));
            self.next_scan =
                Instant::now() + (started.elapsed() * SCAN_DELAY_FACTOR).min(MAX_SCAN_DELAY);
        }
        if let Some((from, _)) = self
            .pending_raise
            .take_if(|(_, end)| *end <= archiver.durable_end())
        {
            self.retain_from = from;
        }
        let mut from = self.retain_from;
        if archiver.update_cleaner_blocked(from)
            && archiver.config.get().archive.when_disk_full == WhenDiskFull::Drop
        {
            let dropped_below = archiver
                .run_blocking(Archiver::drop_oldest_file_if_full)
                .await;
            from = from.max(dropped_below.unwrap_or(0));
        }
        archiver.log.hold_for_archive(from);
    }

    fn refresh_long_retention_topics(&mut self) {
        let config = self.archiver.config.to_arc();
        let topics = &self.archiver.log.tables().topics;
        let settings = Some((
            config.store.file_reserved_time,
            config.archive.dead_letter_hours,
        ));
        if self.retention_settings != settings {
            self.retention_settings = settings;
            self.topic_changes = ChangeCursor::default();
        }
        let selected = Arc::make_mut(&mut self.long_retention_topics);
        let changed = topics.names_to_refresh(&mut self.topic_changes, selected.iter());
        if !changed.is_empty() {
            self.next_scan = Instant::now();
        }
        for name in changed {
            let hours = topics.with_entry(&name, |topic| archive_retention_hours(&config, topic));
            match hours.flatten() {
                Some(_) => selected.insert(name),
                None => selected.remove(&name),
            };
        }
    }

    /// Lowers `retain_from` to `needed` at once, or schedules a raise. A raise that is already pending is kept, unless
    /// it goes beyond `needed`.
    fn move_towards(&mut self, needed: i64) {
        self.retain_from = self.retain_from.min(needed);
        self.pending_raise.take_if(|(from, _)| *from > needed);
        if needed > self.retain_from {
            self.pending_raise
                .get_or_insert((needed, self.archiver.log.end()));
        }
    }
}

impl Archiver {
    /// Measures each topic's backlog of unarchived messages, and returns the offset from which the archive needs the
    /// log. Blocks on disk I/O.
    fn scan_backlogs(&self, long_retention_topics: &BTreeSet<String>) -> i64 {
        // Messages after this offset may not be in their consume queues yet.
        let dispatched = self.store.dispatcher().position().get();
        let previous_backlogs = self.state.lock().backlogs.clone();
        let owns_archive = self.has_seen_own_marker();
        let mut topics = BTreeSet::from_iter(self.archived.topics());
        topics.extend(long_retention_topics.iter().cloned());
        topics.extend(self.long_retention_retry_topics());
        let mut backlogs = BTreeMap::new();
        let mut needed_from = dispatched;
        for topic in topics {
            // On failure the next scan tries again. Until then, `long_retention_hours` below still retains the log for
            // the topic.
            let _ = self.record_retention_hours(&topic);
            if !owns_archive {
                // This broker has not found its owner id in the marker, so it may be unable to read the uploaded
                // segments. Keep their messages in the log too, so that it can serve them if it becomes master.
                needed_from = needed_from.min(
                    self.first_archived_offset_in_log(&topic)
                        .unwrap_or(needed_from),
                );
            }
            if self
                .recorded_hours(&topic)
                .or_else(|| self.long_retention_hours(&topic))
                .is_none()
            {
                continue;
            }
            // If a queue cannot be read, assume the largest possible backlog. The upload reports the error.
            let backlog = self
                .backlog(&topic, previous_backlogs.get(&topic), dispatched)
                .unwrap_or_else(|_| Some(self.unknown_backlog(&topic)));
            if let Some(backlog) = backlog {
                needed_from = needed_from.min(backlog.first_log_offset);
                backlogs.insert(topic, backlog);
            }
        }
        self.state.lock().backlogs = Arc::new(backlogs);
        needed_from
    }

    /// The topic's effective retention, if it exceeds the commit log's.
    fn long_retention_hours(&self, topic: &str) -> Option<i64> {
        Some(self.retention_hours(topic))
            .filter(|hours| *hours > self.config.get().store.file_reserved_time)
    }

    /// The retry topics that need the archive: they have messages in the log, and their groups read an archived topic.
    fn long_retention_retry_topics(&self) -> Vec<String> {
        let topics = &self.log.tables().topics;
        let mut names =
            topics.names_where(|topic| topic.topic_name.starts_with(name::RETRY_PREFIX));
        names.retain(|topic| {
            let queues = self.store.queues().of_topic(topic);
            queues
                .iter()
                .any(|queue| queue.min_offset() < queue.max_offset())
                && self.long_retention_hours(topic).is_some()
        });
        names
    }

    /// The archive retention time that the journal should record for a topic, if it differs from the recorded one. 0
    /// means not archived.
    fn hours_to_record(&self, topic: &str) -> Option<i64> {
        let tables = self.log.tables();
        let recorded = tables.recorded_retention_hours(topic);
        // A topic that needs the archive records its retention time, and any other topic normally records 0. But 0
        // erases the recorded time, which a future master with a shorter log retention must still honour. So record 0
        // only if the topic's own `reserve.time` is at least as long as the recorded time.
        let attribute_covers_recorded =
            topic_retention_hours(tables.topics.get(topic)?.as_ref()) >= Some(recorded);
        self.long_retention_hours(topic)
            .or(attribute_covers_recorded.then_some(0))
            .filter(|hours| *hours != recorded)
    }

    /// On a master: records a topic's retention time in the journal if it has changed indirectly. That happens when a
    /// configuration key changes, or when a retry topic's group reads other topics.
    fn record_retention_hours(&self, topic: &str) -> Result<(), Refusal> {
        if self.storage.is_none()
            || self.hours_to_record(topic).is_none()
            || !self.is_writable_master()
        {
            return Ok(());
        }
        let mut writer = self.log.writer()?;
        write_edits(
            &mut writer,
            topic,
            self.hours_to_record(topic).map(ArchiveEdit::RetentionHours),
        )
    }

    /// The lowest log offset that is both in an unexpired segment and in the local log.
    fn first_archived_offset_in_log(&self, topic: &str) -> Option<i64> {
        let start = self
            .store
            .log()
            .min_offset()
            .get()
            .max(self.log.tables().low_watermarks.log_offset(topic));
        let segments = self.archived.segments(topic);
        let first = segments.get(segments.partition_point(|segment| segment.to <= start))?;
        Some(first.from.max(start))
    }

    /// Returns whether retaining the log from `from` keeps the cleaner from deleting a file. Also records since when
    /// the cleaner has waited at this offset, because a long wait is reported as a health problem.
    fn update_cleaner_blocked(&self, from: i64) -> bool {
        let is_blocked = self
            .log
            .local_deletion_offset()
            .is_some_and(|below| from < below);
        let blocked = &mut self.state.lock().cleaner_blocked;
        blocked.take_if(|(at, _)| !is_blocked || *at != from);
        if is_blocked {
            blocked.get_or_insert((from, Instant::now()));
        }
        is_blocked
    }

    /// If the archive is failing and the disk is full, releases the oldest log file for deletion, and returns its end
    /// offset. Otherwise returns 0.
    fn drop_oldest_file_if_full(&self) -> Result<i64, Refusal> {
        let log = self.store.log();
        // Find the oldest file's end before checking the disk. Otherwise the cleaner could delete that file in between,
        // and the next one would be dropped although there is room again.
        let oldest_file_end = log.next_file_start(log.min_offset()).get();
        let is_full = || {
            self.store.cleaner().check_disks().immediately || self.store.no_space_reason().is_some()
        };
        if self.problem().is_none()
            || self.log.local_deletion_offset() < Some(oldest_file_end)
            || !is_full()
        {
            return Ok(0);
        }
        // A slave loses only its own copy.
        if self.config.get().is_slave() {
            return Ok(oldest_file_end);
        }
        // A master records the file's unarchived messages as lost, so that readers skip them.
        let backlogs = self.state.lock().backlogs.clone();
        for (topic, _) in backlogs
            .iter()
            .filter(|(_, backlog)| backlog.first_log_offset < oldest_file_end)
        {
            let mut writer = self.log.writer()?;
            let dropped = self.messages_in(topic, self.unarchived_from(topic)..oldest_file_end)?;
            let messages = count_offsets(&dropped);
            if messages > 0 {
                let total_lost = self
                    .archived
                    .with_entry(topic, |entry| entry.lost)
                    .unwrap_or(0)
                    + messages;
                write_edits(
                    &mut writer,
                    topic,
                    loss_edits(&dropped, oldest_file_end, total_lost),
                )?;
                tracing::error!(
                    topic,
                    messages,
                    "the disk is full: messages that the archive lacks are dropped (archiveWhenDiskFull=DROP)"
                );
            }
        }
        Ok(oldest_file_end)
    }
}
