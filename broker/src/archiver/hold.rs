//! Keeps retention from deleting messages that the archive lacks. Each member decides that from its own tables and queues, and never
//! waits for the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::DataVersion;
use minimq_protocol::name;
use minimq_store::internal;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::config::WhenDiskFull;
use crate::state::{ArchiveEdit, long_hours, own_hours};

use super::losses::{count, loss_edits};
use super::{Archiver, write_edits};

/// The pause after a survey is this many times as long as the survey, so that thousands of topics cost little.
const PAUSE_FACTOR: u32 = 50;
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// The limit that the archive sets to retention.
pub(crate) struct Hold {
    archiver: Arc<Archiver>,
    /// The topics whose settings ask for the archive.
    long_topics: Arc<Vec<String>>,
    /// What they were found by: the version of the topics, `fileReservedTime` and `deadLetterReserveTime`.
    settings: Option<(DataVersion, i64, i64)>,
    next_survey: Instant,
    /// The log is kept from here on.
    from: i64,
    /// A higher limit, and the end of the log when it was found. The record that allows it may get lost until that end is safe.
    next: Option<(i64, i64)>,
    /// Where the log of a restored store ended at the start, until the journal knows of the restore.
    restored_end: Option<i64>,
}

impl Hold {
    pub(crate) fn new(archiver: Arc<Archiver>) -> Self {
        Self {
            long_topics: Arc::default(),
            settings: None,
            next_survey: Instant::now(),
            from: if archiver.archived.is_unused() {
                i64::MAX
            } else {
                0
            },
            next: None,
            restored_end: archiver
                .restored_file()
                .exists()
                .then(|| archiver.log.end()),
            archiver,
        }
    }

    /// Tells the log how much of it is needed. `expects_journal`: this broker copies a master that writes one.
    pub(crate) async fn advance(&mut self, expects_journal: bool) {
        if let Some(end) = self.restored_end
            && self
                .archiver
                .blocking(move |archiver| archiver.note_restore(end))
                .await
                == Ok(true)
        {
            self.restored_end = None;
        }
        let is_stale = !self.archiver.log.catch_up.is_current();
        self.find_long_topics();
        let archiver = self.archiver.clone();
        let journal = &archiver.log.journal;
        // Until a new member has the tables, any topic may be archived.
        let lacks_tables = archiver.place.is_some()
            && (is_stale || journal.gap().is_some() || expects_journal && !journal.is_source());
        if lacks_tables {
            self.move_towards(0);
        } else if self.long_topics.is_empty() && archiver.archived.is_empty() {
            if self.from < i64::MAX {
                archiver.findings.lock().backlogs = Arc::default();
                self.move_towards(i64::MAX);
            }
        } else if self.next_survey <= Instant::now() {
            let begun = Instant::now();
            let topics = self.long_topics.clone();
            let needed = archiver
                .blocking(move |archiver| Ok(archiver.survey(&topics)))
                .await;
            self.move_towards(needed.unwrap_or(0));
            self.next_survey = Instant::now() + (begun.elapsed() * PAUSE_FACTOR).min(LONGEST_PAUSE);
        }
        if let Some((from, _)) = self.next.take_if(|(_, end)| *end <= archiver.safe_end()) {
            self.from = from;
        }
        let mut from = self.from;
        if archiver.note_held(from)
            && archiver.config.get().archive.when_disk_full == WhenDiskFull::Drop
        {
            let dropped = archiver.blocking(Archiver::drop_oldest_file_if_full).await;
            from = from.max(dropped.unwrap_or(0));
        }
        archiver.log.hold_for_archive(from);
    }

    fn find_long_topics(&mut self) {
        let config = self.archiver.config.to_arc();
        let topics = &self.archiver.log.tables().topics;
        let settings = Some((
            topics.version(),
            config.store.file_reserved_time,
            config.archive.dead_letter_hours,
        ));
        if self.settings != settings {
            self.settings = settings;
            self.long_topics =
                Arc::new(topics.names_where(|topic| long_hours(&config, topic).is_some()));
            self.next_survey = Instant::now();
        }
    }

    /// A lower limit counts at once.
    fn move_towards(&mut self, needed: i64) {
        self.from = self.from.min(needed);
        self.next.take_if(|(from, _)| *from > needed);
        if needed > self.from {
            self.next.get_or_insert((needed, self.archiver.log.end()));
        }
    }
}

impl Archiver {
    /// Finds all backlogs, and returns the log offset from which the archive needs the log. Waits for the disk.
    fn survey(&self, long_topics: &[String]) -> i64 {
        // Messages behind this offset may not be in their queues yet.
        let dispatched = self.store.dispatcher().position().get();
        let earlier = self.findings.lock().backlogs.clone();
        let has_own_marker = self.has_seen_own_marker();
        let mut topics = BTreeSet::from_iter(self.archived.topics());
        topics.extend(long_topics.iter().cloned());
        topics.extend(self.long_retry_topics());
        let mut backlogs = BTreeMap::new();
        let mut needed = dispatched;
        for topic in topics {
            // The next survey tries again, and this member holds its log by its own settings meanwhile.
            let _ = self.list_hours(&topic);
            if !has_own_marker {
                // This member may not reach the segments, so its log may be all that it has after a failover.
                needed = needed.min(self.first_local_segment(&topic).unwrap_or(needed));
            }
            if self
                .listed_hours(&topic)
                .or_else(|| self.long_hours(&topic))
                .is_none()
            {
                continue;
            }
            // The upload reports a queue that cannot be read.
            let backlog = self
                .backlog(&topic, earlier.get(&topic), dispatched)
                .unwrap_or_else(|_| Some(self.unknown_backlog(&topic)));
            if let Some(backlog) = backlog {
                needed = needed.min(backlog.first_at);
                backlogs.insert(topic, backlog);
            }
        }
        self.findings.lock().backlogs = Arc::new(backlogs);
        needed
    }

    fn long_hours(&self, topic: &str) -> Option<i64> {
        Some(self.hours(topic)).filter(|hours| *hours > self.config.get().store.file_reserved_time)
    }

    /// The retry topics that have messages in the log, and whose groups read an archived topic.
    fn long_retry_topics(&self) -> Vec<String> {
        let topics = &self.log.tables().topics;
        let mut names =
            topics.names_where(|topic| topic.topic_name.starts_with(name::RETRY_PREFIX));
        names.retain(|topic| {
            let queues = self.store.queues().of_topic(topic);
            queues
                .iter()
                .any(|queue| queue.min_offset() < queue.max_offset())
                && self.long_hours(topic).is_some()
        });
        names
    }

    /// The time that the list should have, if it has another one.
    fn hours_to_list(&self, topic: &str) -> Option<i64> {
        let tables = self.log.tables();
        let listed = tables.listed_hours(topic);
        // Only an attribute also tells the next master the time, whose log may be shorter.
        let has_attribute = own_hours(&tables.topics.entry(topic)?) >= Some(listed);
        self.long_hours(topic)
            .or(has_attribute.then_some(0))
            .filter(|hours| *hours != listed)
    }

    /// On a master: puts a topic's time into the list, if a key or a group has changed it.
    fn list_hours(&self, topic: &str) -> Result<(), Refusal> {
        if self.place.is_none() || self.hours_to_list(topic).is_none() || !self.is_leading() {
            return Ok(());
        }
        let mut writer = self.log.writer()?;
        write_edits(
            &mut writer,
            topic,
            self.hours_to_list(topic).map(ArchiveEdit::Hours),
        )
    }

    /// Where the first segment begins of which the log still has a part.
    fn first_local_segment(&self, topic: &str) -> Option<i64> {
        let start = self
            .store
            .log()
            .min_offset()
            .get()
            .max(self.log.tables().floors.below(topic));
        let segments = self.archived.segments(topic);
        let first = segments.get(segments.partition_point(|segment| segment.to <= start))?;
        Some(first.from.max(start))
    }

    /// Notes and returns whether this limit keeps the cleaner from deleting a file.
    fn note_held(&self, from: i64) -> bool {
        let is_held = self.log.wants_to_delete().is_some_and(|below| from < below);
        let held = &mut self.findings.lock().held;
        held.take_if(|(at, _)| !is_held || *at != from);
        if is_held {
            held.get_or_insert((from, Instant::now()));
        }
        is_held
    }

    /// Gives up the oldest log file if the archive fails and the disk is full. Returns the log offset below which nothing is held.
    fn drop_oldest_file_if_full(&self) -> Result<i64, Refusal> {
        let log = self.store.log();
        // Read before the disk is looked at, since the cleaner may delete this file and thereby make room.
        let below = log.next_file_start(log.min_offset()).get();
        let is_full = || {
            self.store.cleaner().check_disks().immediately
                || internal::lack_of_room(&self.store).is_some()
        };
        if self.trouble().is_none() || self.log.wants_to_delete() < Some(below) || !is_full() {
            return Ok(0);
        }
        // A slave loses only its own copy.
        if self.config.get().is_slave() {
            return Ok(below);
        }
        let backlogs = self.findings.lock().backlogs.clone();
        for (topic, _) in backlogs
            .iter()
            .filter(|(_, backlog)| backlog.first_at < below)
        {
            let mut writer = self.log.writer()?;
            let dropped = self.messages_in(topic, self.waits_from(topic)..below)?;
            let messages = count(&dropped);
            if messages > 0 {
                let total = self.archived.look(topic, |entry| entry.lost).unwrap_or(0) + messages;
                write_edits(&mut writer, topic, loss_edits(&dropped, below, total))?;
                tracing::error!(
                    topic,
                    messages,
                    "the disk is full: messages that the archive lacks are dropped (archiveWhenDiskFull=DROP)"
                );
            }
        }
        Ok(below)
    }
}
