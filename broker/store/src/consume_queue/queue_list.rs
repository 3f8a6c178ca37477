//! The file `queues` in the store's root folder. It lists the consume queues that existed at the last flush, so that
//! recovery can detect missing ones. It also lists the deleted topics, so that recovery does not revive them from the
//! commit log. RocketMQ ignores the file.
//!
//! A topic is deleted with or without a journal record. If that record is later truncated from the log, the deletion is
//! undone.
//!
//! The lines have tab-separated fields:
//!
//! * `TOPIC QUEUE_ID NEXT_OFFSET FIRST END LOG_END`: a queue whose synced entries are `FIRST..END`, and whose last
//!   synced record ends at log offset `LOG_END`. If the queue is lost, its offsets continue at `NEXT_OFFSET`, even if
//!   the log has none of its messages.
//! * `TOPIC QUEUE_ID NEXT_OFFSET empty`: a queue without files, because all its messages have expired.
//! * `TOPIC deleted BELOW`: the topic is deleted below log offset `BELOW`. The line stays while the log starts below
//!   that offset.
//! * `TOPIC deleted BELOW PREVIOUS`: the same, for a deletion by the journal record that ends at `BELOW`. If that
//!   deletion is undone, the topic is deleted only below `PREVIOUS`, the offset of its previous deletion or 0.
//! * `TOPIC deleting FROM`: a deletion without a record started when the log ended at `FROM`. Earlier messages are
//!   deleted. Later ones may belong to the old topic or a new one, because the queue offsets restart at 0 only some
//!   time afterwards. A `deleted` line then replaces this one.
//! * `sum CHECKSUM`: the checksum of the other lines.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_protocol::name::JOURNAL_TOPIC;
use parking_lot::{RwLock, RwLockReadGuard};

use super::correct::{DurableExtent, QueueEnd};
use super::queue::ConsumeQueue;
use crate::error::StoreError;
use crate::io::Disk;
use crate::small_file::{ChecksumStatus, read_text, replace_file, split_checksum, with_checksum};

const DELETED: &str = "deleted";
const DELETING: &str = "deleting";

const EMPTY: &str = "empty";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LostQueue {
    pub(super) topic: String,
    pub(super) queue_id: i32,
    pub(super) next_offset: i64,
    /// Whether the log is known to have none of its messages.
    pub(super) has_expired: bool,
}

/// A queue that had files when the list was written.
#[derive(Debug, Clone)]
pub(super) struct ListedQueue {
    pub(super) topic: String,
    pub(super) queue_id: i32,
    pub(super) extent: DurableExtent,
}

/// For each deleted topic, the log offset below which its messages are deleted.
pub(super) type DeletedTopics = BTreeMap<Box<str>, i64>;

/// Recovery uses the list in this order:
///
/// 1. Before the log is scanned: `read` and `complete_interrupted_deletions`, then `should_remove` for each queue on
///    disk. `needs_rebuild` then says whether the whole log must be scanned.
/// 2. Once the log's end is known: `undo_deletions` if the broker has replicas, then `take_lost` and `clamp_deletions`.
///
/// While the store runs, a deletion by a journal record is one call of `set_deleted_by_record`. Any other deletion is
/// `begin_deletion`, followed by `set_deleted` or `cancel_deletion`. These calls change only memory, and `write`
/// persists the changes.
#[derive(Debug)]
pub(super) struct QueueList {
    path: PathBuf,
    /// The text that was last written to the file.
    written: Option<String>,
    lost: Vec<LostQueue>,
    /// The queues that were read from the file. Kept until recovery ends.
    pub(super) listed: Vec<ListedQueue>,
    /// How many damaged queues recovery has found. A wrong checksum of this file counts as one.
    pub(super) damaged_count: u64,
    /// Shared with `ConsumeQueues`, so that looking up a deletion never waits for a write of the file.
    pub(super) deleted: Arc<RwLock<DeletedTopics>>,
    /// For each topic that a journal record deleted, the offset of its previous deletion, which applies again if the
    /// record is truncated.
    previous_deletions: DeletedTopics,
    /// Topics whose deletion has started, with the end of the log at that time.
    deleting: DeletedTopics,
    topics_to_rebuild: TopicsToRebuild,
    /// The offset at which this recovery truncates the log, if that was requested.
    truncate_at: Option<i64>,
    /// The file still has a deletion that recovery has undone.
    is_file_outdated: bool,
    /// The file was damaged, so any topic may have a deletion that only the journal knows.
    pub(super) lacks_deletions: bool,
}

/// Deleted topics whose old queue entries cannot be distinguished from those of a recreated topic. Their queues are
/// rebuilt from the whole log.
pub(super) type TopicsToRebuild = BTreeSet<Box<str>>;

impl QueueList {
    pub(super) fn new(root: &Path) -> Self {
        Self {
            path: root.join("queues"),
            written: None,
            lost: Vec::new(),
            listed: Vec::new(),
            damaged_count: 0,
            deleted: Arc::default(),
            previous_deletions: DeletedTopics::new(),
            deleting: DeletedTopics::new(),
            topics_to_rebuild: TopicsToRebuild::new(),
            truncate_at: None,
            is_file_outdated: false,
            lacks_deletions: false,
        }
    }

    /// Reads the file, and returns whether it exists. A listed queue for which `has_entries` returns false counts as
    /// lost.
    pub(super) fn read(
        &mut self,
        disk: &dyn Disk,
        has_entries: impl Fn(&str, i32) -> bool,
    ) -> Result<bool, StoreError> {
        let Some(text) = read_text(disk, &self.path)? else {
            return Ok(false);
        };
        let (lines, checksum_status) = split_checksum(&text);
        self.load_text(lines, &has_entries);
        if checksum_status == ChecksumStatus::Mismatch {
            self.damaged_count += 1;
            let path = self.path.display();
            if has_entries(JOURNAL_TOPIC, 0) {
                tracing::error!(
                    %path,
                    "the list of queues is damaged or was edited: its deleted topics are taken from the journal"
                );
                self.leave_deletions_to_journal();
            } else {
                // Without a journal, ignoring the file would bring deleted topics back.
                tracing::error!(
                    %path,
                    "the list of queues is damaged or was edited, and is used as it is: check that no deleted topic is \
                     back"
                );
            }
        }
        Ok(true)
    }

    /// Discards the deletions that a damaged file lists, because a wrong name or offset would hide messages. The queues
    /// of these topics are rebuilt from the whole log. The journal has all deletions, and applies them again before the
    /// broker serves.
    fn leave_deletions_to_journal(&mut self) {
        self.topics_to_rebuild
            .extend(std::mem::take(&mut *self.deleted.write()).into_keys());
        self.previous_deletions.clear();
        self.lacks_deletions = true;
    }

    pub(super) fn load_text(&mut self, text: &str, has_entries: impl Fn(&str, i32) -> bool) {
        for line in text.lines() {
            match parse(line) {
                Some((topic, ListLine::Deleted { below })) => self.set_deleted(topic, below),
                Some((
                    topic,
                    ListLine::DeletedByRecord {
                        below,
                        previous_below,
                    },
                )) => {
                    self.set_deleted(topic, previous_below);
                    self.set_deleted_by_record(topic, below);
                }
                Some((topic, ListLine::Deleting { from })) => self.begin_deletion(topic, from),
                Some((
                    topic,
                    ListLine::Queue {
                        id,
                        next_offset,
                        has_expired,
                        extent,
                    },
                )) if next_offset > 0 => {
                    if !has_entries(topic, id) {
                        self.lost.push(LostQueue {
                            topic: topic.to_owned(),
                            queue_id: id,
                            next_offset,
                            has_expired,
                        });
                    }
                    if !has_expired {
                        self.listed.push(ListedQueue {
                            topic: topic.to_owned(),
                            queue_id: id,
                            extent,
                        });
                    }
                }
                _ => {}
            }
        }
        if let Some(truncate_at) = self.truncate_at {
            self.undo_deletions(truncate_at);
        }
    }

    /// Undoes the deletions whose journal records end after log offset `end`. Returns their topics, whose queues have
    /// to be rebuilt.
    pub(super) fn undo_deletions(&mut self, end: i64) -> Vec<Box<str>> {
        let is_beyond_end = |topic: &str| self.deleted.read().get(topic) > Some(&end);
        let undone: DeletedTopics = self
            .previous_deletions
            .extract_if(.., |topic, _| is_beyond_end(topic))
            .collect();
        for (topic, &previous_below) in &undone {
            // The previous deletion applies again, unless it is beyond the end too. An offset of 0 deletes nothing.
            let below = if previous_below <= end {
                previous_below
            } else {
                0
            };
            self.deleted.write().insert(topic.clone(), below);
            self.topics_to_rebuild.insert(topic.clone());
            self.lost.retain(|lost| *lost.topic != **topic);
            self.listed.retain(|listed| *listed.topic != **topic);
            self.is_file_outdated = true;
        }
        undone.into_keys().collect()
    }

    /// Called before [`QueueList::read`] if recovery will truncate the log at `at`.
    pub(super) fn set_truncation_offset(&mut self, at: i64) {
        self.truncate_at = Some(at);
    }

    pub(super) fn is_truncating(&self) -> bool {
        self.truncate_at.is_some()
    }

    pub(super) fn lost(&self) -> &[LostQueue] {
        &self.lost
    }

    pub(super) fn deleted(&self) -> RwLockReadGuard<'_, DeletedTopics> {
        self.deleted.read()
    }

    /// Records that a topic is deleted below this log offset. The log must be on disk up to there.
    pub(super) fn set_deleted(&mut self, topic: &str, below: i64) {
        self.deleting.remove(topic);
        let mut deleted = self.deleted.write();
        let known = deleted.entry(topic.into()).or_default();
        if below > *known {
            *known = below;
            self.previous_deletions.remove(topic);
        }
    }

    /// As [`QueueList::set_deleted`], for a deletion by the journal record that ends at `below`. The deletion counts
    /// only while the log has that record.
    pub(super) fn set_deleted_by_record(&mut self, topic: &str, below: i64) {
        let previous_below = self.deleted.read().get(topic).copied().unwrap_or(0);
        self.set_deleted(topic, below);
        self.previous_deletions.insert(topic.into(), previous_below);
    }

    /// Records that the deletion of a topic starts. Its messages below the log offset `from` will count as deleted, and
    /// its queues will start at 0 again. The log must be on disk up to `from`.
    pub(super) fn begin_deletion(&mut self, topic: &str, from: i64) {
        self.deleting.insert(topic.into(), from);
    }

    pub(super) fn cancel_deletion(&mut self, topic: &str) {
        self.deleting.remove(topic);
    }

    pub(super) fn is_deleting(&self, topic: &str) -> bool {
        self.deleting.contains_key(topic)
    }

    /// Completes the deletions that the file lists as `deleting`, and marks the queues of their topics for a rebuild.
    pub(super) fn complete_interrupted_deletions(&mut self) {
        for (topic, from) in std::mem::take(&mut self.deleting) {
            self.lost.retain(|lost| *lost.topic != *topic);
            self.set_deleted(&topic, from);
            self.topics_to_rebuild.insert(topic);
        }
        self.listed
            .retain(|listed| !self.topics_to_rebuild.contains(&*listed.topic));
    }

    /// Whether recovery must remove a queue, because its topic was deleted or is to be rebuilt. Also marks the topic
    /// for a rebuild if it is unclear whether the queue predates the deletion.
    pub(super) fn should_remove(&mut self, queue: &ConsumeQueue, was_clean_shutdown: bool) -> bool {
        // The log offset of a queue's last record tells whether the queue belongs to the deleted or the recreated
        // topic. Fillers have no log offset. So after a crash, a queue with only fillers could belong to either, and is
        // rebuilt.
        let has_only_filler =
            !was_clean_shutdown && queue.max_offset() > 0 && queue.physical_end() == 0;
        if has_only_filler && self.deleted.read().contains_key(queue.topic()) {
            self.topics_to_rebuild.insert(queue.topic().into());
            return true;
        }
        self.topics_to_rebuild.contains(queue.topic()) || self.is_deleted(queue)
    }

    pub(super) fn topics_to_rebuild(&self) -> &TopicsToRebuild {
        &self.topics_to_rebuild
    }

    /// Removes the deletions whose messages have all expired from the log.
    pub(super) fn prune_deletions(&mut self, log_start: i64) {
        self.deleted.write().retain(|_, below| *below > log_start);
        self.previous_deletions
            .retain(|topic, _| self.deleted.read().contains_key(topic));
    }

    /// Lowers deletion offsets to `end`, the recovered end of the log, so that new messages do not count as deleted.
    /// Returns whether the file has to be written.
    pub(super) fn clamp_deletions(&mut self, end: i64) -> bool {
        let mut deleted = self.deleted.write();
        let beyond = deleted.values_mut().filter(|below| **below > end);
        let has_lowered = beyond.map(|below| *below = end).count() > 0;
        std::mem::take(&mut self.is_file_outdated) || has_lowered
    }

    /// Whether all messages of a queue belong to a deleted topic.
    pub(super) fn is_deleted(&self, queue: &ConsumeQueue) -> bool {
        queue.is_deleted()
            || self.deleted.read().get(queue.topic()).is_some_and(|below| {
                // An end of 0 means that no entry refers to a record. Such a queue does not count as deleted, because
                // it may belong to the recreated topic and start with damaged messages.
                (1..=*below).contains(&queue.physical_end())
            })
    }

    /// Adds a queue without usable files. Its next message gets at least `next_offset`.
    pub(super) fn add_lost(&mut self, topic: &str, queue_id: i32, next_offset: i64) {
        self.lost.push(LostQueue {
            topic: topic.to_owned(),
            queue_id,
            next_offset,
            has_expired: false,
        });
    }

    pub(super) fn needs_rebuild(&self) -> bool {
        self.lost.iter().any(|lost| !lost.has_expired) || !self.topics_to_rebuild.is_empty()
    }

    pub(super) fn take_lost(&mut self) -> Vec<LostQueue> {
        std::mem::take(&mut self.lost)
    }

    /// The queue's line in the file; `None` for an empty queue of a deleted topic.
    fn line_of(&self, queue: &ConsumeQueue) -> Option<String> {
        let (topic, id, next_offset) = (queue.topic(), queue.queue_id(), queue.max_offset());
        if !queue.is_empty() {
            let DurableExtent { first, end } = queue.extent();
            return Some(format!(
                "{topic}\t{id}\t{next_offset}\t{first}\t{}\t{}\n",
                end.next, end.physical
            ));
        }
        // A queue is empty because it was deleted or because its messages have expired. While a deletion is listed, the
        // log starts before the deletion, so no message of the recreated topic has expired. An empty queue must then
        // belong to the deleted topic.
        (!self.deleted.read().contains_key(topic))
            .then(|| format!("{topic}\t{id}\t{next_offset}\t{EMPTY}\n"))
    }

    /// Writes the file, unless its content would not change.
    pub(super) fn write(
        &mut self,
        disk: &dyn Disk,
        queues: &[Arc<ConsumeQueue>],
    ) -> Result<(), StoreError> {
        let listed = queues
            .iter()
            .filter(|q| q.max_offset() > 0 && !self.is_deleted(q));
        let mut lines: Vec<_> = listed.filter_map(|queue| self.line_of(queue)).collect();
        let deleted = self.deleted().clone();
        let deleted = deleted.iter();
        lines.extend(
            deleted.map(|(topic, below)| match self.previous_deletions.get(topic) {
                Some(previous_below) => format!("{topic}\t{DELETED}\t{below}\t{previous_below}\n"),
                None => format!("{topic}\t{DELETED}\t{below}\n"),
            }),
        );
        let deleting = self.deleting.iter();
        lines.extend(deleting.map(|(topic, from)| format!("{topic}\t{DELETING}\t{from}\n")));
        lines.sort_unstable();
        let text = with_checksum(&lines.concat());
        if self.written.as_ref() != Some(&text) {
            replace_file(disk, &self.path, text.as_bytes())?;
            self.written = Some(text);
        }
        Ok(())
    }
}

#[derive(Debug, PartialEq, Eq)]
enum ListLine {
    Queue {
        id: i32,
        next_offset: i64,
        has_expired: bool,
        extent: DurableExtent,
    },
    Deleted {
        below: i64,
    },
    DeletedByRecord {
        below: i64,
        previous_below: i64,
    },
    Deleting {
        from: i64,
    },
}

fn parse(line: &str) -> Option<(&str, ListLine)> {
    let mut fields = line.split('\t');
    let (topic, kind_or_id, number) = (fields.next()?, fields.next()?, fields.next()?);
    let number = number.parse().ok()?;
    let parsed = match kind_or_id {
        DELETED => match fields
            .next()
            .and_then(|previous_below| previous_below.parse().ok())
        {
            Some(previous_below) => ListLine::DeletedByRecord {
                below: number,
                previous_below,
            },
            None => ListLine::Deleted { below: number },
        },
        DELETING => ListLine::Deleting { from: number },
        id => ListLine::Queue {
            id: id.parse().ok()?,
            next_offset: number,
            has_expired: fields.clone().next() == Some(EMPTY),
            extent: parse_extent(fields).unwrap_or(DurableExtent {
                first: 0,
                end: QueueEnd {
                    next: number,
                    physical: 0,
                },
            }),
        },
    };
    Some((topic, parsed))
}

/// `None` if the line lacks these fields, as in a file from an earlier release or from a backup.
fn parse_extent<'a>(mut fields: impl Iterator<Item = &'a str>) -> Option<DurableExtent> {
    let mut number = || fields.next()?.parse().ok().filter(|number| *number >= 0);
    Some(DurableExtent {
        first: number()?,
        end: QueueEnd {
            next: number()?,
            physical: number()?,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::SimulatedDisk;

    /// Only the queues of the topic `Here` have entries.
    fn read(text: &str) -> QueueList {
        let disk = SimulatedDisk::new();
        disk.put(Path::new("/s/queues"), text.into());
        let mut queue_list = QueueList::new(Path::new("/s"));
        assert!(queue_list.read(&disk, |topic, _| topic == "Here").unwrap());
        queue_list
    }

    #[test]
    fn a_file_without_deleted_topics_shows_lost_queues() {
        let queue_list = read("Gone\t-1\t7\nHere\t0\t5\nNothing\t0\t0\nno line\nT\tx\t1\n\n");
        let lost = LostQueue {
            topic: "Gone".into(),
            queue_id: -1,
            next_offset: 7,
            has_expired: false,
        };
        assert_eq!(queue_list.lost(), [lost]);
        assert!(queue_list.deleted().is_empty());
    }

    #[test]
    fn the_last_deletion_of_a_topic_counts_up_to_the_end_of_the_log() {
        let mut queue_list = read("A\tdeleted\t700\nB\tdeleted\t400\nA\t0\t3\n");
        let deleted = |queue_list: &QueueList| {
            let deleted = queue_list.deleted();
            let deleted = deleted.iter();
            let text: Vec<_> = deleted.map(|(topic, at)| format!("{topic} {at}")).collect();
            text.join(", ")
        };
        assert_eq!(deleted(&queue_list), "A 700, B 400");
        queue_list.set_deleted("A", 500);
        queue_list.set_deleted("B", 800);
        assert_eq!(deleted(&queue_list), "A 700, B 800");
        assert!(!queue_list.clamp_deletions(800));
        assert!(queue_list.clamp_deletions(750));
        assert_eq!(deleted(&queue_list), "A 700, B 750");
        queue_list.prune_deletions(700);
        assert_eq!(deleted(&queue_list), "B 750");
    }
}
