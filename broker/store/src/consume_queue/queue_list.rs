//! The file `queues` under the root. It lists the queues that existed at the last flush, and the deleted topics. The
//! fields of a line are separated by tabs. RocketMQ ignores the file.
//!
//! * Topic, queue id, next number. A queue in it without files was lost (somebody deleted its folder). Its entries are
//!   made again from the log, and its numbers go on even if the log has none of its messages any more. With the fourth
//!   field `empty`, the queue has no files because all its messages have expired. Otherwise three more fields say what its
//!   files have for sure: the first number, the number after the last, and the end of the last record in the log.
//! * Topic, `deleted`, offset. Messages of the topic that begin below that offset of the log are of one that was deleted;
//!   a new one of this name may have some from there on. The line stays as long as the log has anything below. If
//!   a record that ends there has deleted the topic, a fourth field has the offset of the deletion before, or 0.
//! * Topic, `deleting`, offset. A deletion began when the log ended there: messages below are of the deleted topic, those
//!   from there on of it or of a new one. It stands there before the numbers begin at 0, and `deleted` takes its place.
//! * `sum` and a checksum. If that is wrong, the deletions come from the journal. Without a journal the file counts all the same,
//!   because deleted topics would otherwise return.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_protocol::name::JOURNAL_TOPIC;

use super::correct::{End, Extent};
use super::queue::ConsumeQueue;
use crate::error::StoreError;
use crate::io::Disk;
use crate::small_file::{Sum, read_text, replace_file, split_sum, with_sum};

/// Second field in the line of a deleted topic.
const DELETED: &str = "deleted";
/// Second field in the line of a topic whose deletion has started.
const DELETING: &str = "deleting";

/// Fourth field in the line of a queue whose messages have all expired.
const EMPTY: &str = "empty";

/// A queue without files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Lost {
    pub(super) topic: String,
    pub(super) queue_id: i32,
    /// Offset of the next message.
    pub(super) max: i64,
    /// Whether the log is known to have none of its messages.
    pub(super) has_expired: bool,
}

/// A queue that had files.
#[derive(Debug, Clone)]
pub(super) struct Listed {
    pub(super) topic: String,
    pub(super) queue_id: i32,
    pub(super) extent: Extent,
}

/// For each deleted topic, the log offset below which its messages are.
pub(super) type DeletedTopics = BTreeMap<Box<str>, i64>;

/// The file and its content.
#[derive(Debug)]
pub(super) struct QueueList {
    path: PathBuf,
    /// What the file says, once that is known.
    written: Option<String>,
    lost: Vec<Lost>,
    /// Kept until the start is over.
    pub(super) listed: Vec<Listed>,
    /// How many damaged queues the start has found. A wrong sum counts as one.
    pub(super) faults: u64,
    deleted: DeletedTopics,
    /// Of these, the topics that a record has deleted, with the offset that counts if a cut removes the record.
    undone_to: DeletedTopics,
    /// Topics whose deletion has started, with the end of the log at that time.
    begun: DeletedTopics,
    remade: RemadeTopics,
    /// Where this start cuts the log.
    cut: Option<i64>,
    /// The file has a deletion that this start has undone.
    is_file_outdated: bool,
    /// The file was corrupt, so any topic may have a deletion that only the journal knows.
    pub(super) lacks_deletions: bool,
}

/// Deleted topics whose queues a start did not restore, because it cannot be known which messages belong to the
/// deleted topic. Their queues are built again from the whole log.
pub(super) type RemadeTopics = BTreeSet<Box<str>>;

impl QueueList {
    pub(super) fn new(root: &Path) -> Self {
        Self {
            path: root.join("queues"),
            written: None,
            lost: Vec::new(),
            listed: Vec::new(),
            faults: 0,
            deleted: DeletedTopics::new(),
            undone_to: DeletedTopics::new(),
            begun: DeletedTopics::new(),
            remade: RemadeTopics::new(),
            cut: None,
            is_file_outdated: false,
            lacks_deletions: false,
        }
    }

    /// Reads the file. Keeps the deleted topics, and the queues for which `has_entries` returns false. Returns
    /// whether the file exists.
    pub(super) fn read(
        &mut self,
        disk: &dyn Disk,
        has_entries: impl Fn(&str, i32) -> bool,
    ) -> Result<bool, StoreError> {
        let Some(text) = read_text(disk, &self.path)? else {
            return Ok(false);
        };
        let (lines, sum) = split_sum(&text);
        self.take_in(lines, &has_entries);
        if sum == Sum::Wrong {
            self.faults += 1;
            let path = self.path.display();
            if has_entries(JOURNAL_TOPIC, 0) {
                tracing::error!(%path, "the list of queues is damaged or was edited: its deleted topics are taken from the journal");
                self.leave_deletions_to_journal();
            } else {
                tracing::error!(%path, "the list of queues is damaged or was edited, and is used as it is: check that no deleted topic is back");
            }
        }
        Ok(true)
    }

    /// A wrong name or offset would hide messages. So the queues of these topics are rebuilt from the whole log. The journal has
    /// all deletions, and applies them again before the broker serves.
    fn leave_deletions_to_journal(&mut self) {
        self.remade
            .extend(std::mem::take(&mut self.deleted).into_keys());
        self.undone_to.clear();
        self.lacks_deletions = true;
    }

    /// Takes over the content of the file, see [`QueueList::read`].
    pub(super) fn take_in(&mut self, text: &str, has_entries: impl Fn(&str, i32) -> bool) {
        for line in text.lines() {
            match parse(line) {
                Some((topic, Entry::Deleted { below })) => self.set_deleted(topic, below),
                Some((topic, Entry::DeletedByRecord { below, before })) => {
                    self.set_deleted(topic, before);
                    self.set_deleted_by_record(topic, below);
                }
                Some((topic, Entry::Deleting { from })) => self.begin_deletion(topic, from),
                Some((
                    topic,
                    Entry::Queue {
                        id,
                        max,
                        has_expired,
                        extent,
                    },
                )) if max > 0 => {
                    if !has_entries(topic, id) {
                        self.lost.push(Lost {
                            topic: topic.to_owned(),
                            queue_id: id,
                            max,
                            has_expired,
                        });
                    }
                    if !has_expired {
                        self.listed.push(Listed {
                            topic: topic.to_owned(),
                            queue_id: id,
                            extent,
                        });
                    }
                }
                _ => {}
            }
        }
        if let Some(cut) = self.cut {
            self.undo_deletions(cut);
        }
    }

    /// Undoes the deletions whose records end behind `end`. Returns their topics, whose queues have to be built again.
    pub(super) fn undo_deletions(&mut self, end: i64) -> Vec<Box<str>> {
        let is_lost = |topic: &str| self.deleted.get(topic) > Some(&end);
        let undone: DeletedTopics = self
            .undone_to
            .extract_if(.., |topic, _| is_lost(topic))
            .collect();
        for (topic, &before) in &undone {
            let below = if before <= end { before } else { 0 };
            self.deleted.insert(topic.clone(), below);
            self.remade.insert(topic.clone());
            self.lost.retain(|lost| *lost.topic != **topic);
            self.listed.retain(|listed| *listed.topic != **topic);
            self.is_file_outdated = true;
        }
        undone.into_keys().collect()
    }

    /// Called before [`QueueList::read`] by a start that cuts the log.
    pub(super) fn will_cut(&mut self, at: i64) {
        self.cut = Some(at);
    }

    pub(super) fn lost(&self) -> &[Lost] {
        &self.lost
    }

    pub(super) fn deleted(&self) -> &DeletedTopics {
        &self.deleted
    }

    /// Records that messages of a topic below this log offset belong to a deleted topic. All of them must be on disk.
    pub(super) fn set_deleted(&mut self, topic: &str, below: i64) {
        self.begun.remove(topic);
        let known = self.deleted.entry(topic.into()).or_default();
        if below > *known {
            *known = below;
            self.undone_to.remove(topic);
        }
    }

    /// As [`QueueList::set_deleted`], for a deletion that counts only as long as the log has the record that ends at `below`.
    pub(super) fn set_deleted_by_record(&mut self, topic: &str, below: i64) {
        let before = self.deleted.get(topic).copied().unwrap_or(0);
        self.set_deleted(topic, below);
        self.undone_to.insert(topic.into(), before);
    }

    /// Records that the deletion of a topic starts. Messages below this log offset, all of which must be on disk,
    /// will belong to the deleted topic, and the offsets of its queues will start at 0.
    pub(super) fn begin_deletion(&mut self, topic: &str, from: i64) {
        self.begun.insert(topic.into(), from);
    }

    /// Cancels a deletion that has started.
    pub(super) fn call_off_deletion(&mut self, topic: &str) {
        self.begun.remove(topic);
    }

    pub(super) fn is_deletion_begun(&self, topic: &str) -> bool {
        self.begun.contains_key(topic)
    }

    /// Called at start. Completes deletions that had started, and marks the queues of these topics to be built again.
    pub(super) fn end_begun_deletions(&mut self) {
        for (topic, from) in std::mem::take(&mut self.begun) {
            self.lost.retain(|lost| *lost.topic != *topic);
            self.set_deleted(&topic, from);
            self.remade.insert(topic);
        }
        self.listed
            .retain(|listed| !self.remade.contains(&*listed.topic));
    }

    /// Called at start. Whether to remove a queue, because its topic was deleted or the queue will be built again.
    pub(super) fn goes(&mut self, queue: &ConsumeQueue, clean: bool) -> bool {
        // The queue may belong to the deleted topic or to a new one, if the broker was stopped before the queue was
        // removed.
        let only_damaged = !clean && queue.max_offset() > 0 && queue.physical_end() == 0;
        if only_damaged && self.deleted.contains_key(queue.topic()) {
            self.remade.insert(queue.topic().into());
            return true;
        }
        self.remade.contains(queue.topic()) || self.is_deleted(queue)
    }

    pub(super) fn remade(&self) -> &RemadeTopics {
        &self.remade
    }

    /// Called when the log starts at `min`. Removes deletions that no longer concern any message.
    pub(super) fn forget_deleted(&mut self, min: i64) {
        self.deleted.retain(|_, below| *below > min);
        self.undone_to
            .retain(|topic, _| self.deleted.contains_key(topic));
    }

    /// Called when the log ends at `end`. Later messages do not belong to a deleted topic. Returns whether the
    /// file has to be written.
    pub(super) fn end_deleted(&mut self, end: i64) -> bool {
        let beyond = self.deleted.values_mut().filter(|below| **below > end);
        let has_lowered = beyond.map(|below| *below = end).count() > 0;
        std::mem::take(&mut self.is_file_outdated) || has_lowered
    }

    /// Whether all messages of a queue belong to a deleted topic.
    pub(super) fn is_deleted(&self, queue: &ConsumeQueue) -> bool {
        queue.is_deleted()
            || self.deleted.get(queue.topic()).is_some_and(|below| {
                // If it has no entry for a message, it may be new, and its first messages may be damaged.
                (1..=*below).contains(&queue.physical_end())
            })
    }

    /// Adds a queue without usable files. Its next message gets at least the offset `max`.
    pub(super) fn add_lost(&mut self, topic: &str, queue_id: i32, max: i64) {
        self.lost.push(Lost {
            topic: topic.to_owned(),
            queue_id,
            max,
            has_expired: false,
        });
    }

    pub(super) fn lacks_any(&self) -> bool {
        self.lost.iter().any(|lost| !lost.has_expired) || !self.remade.is_empty()
    }

    pub(super) fn take_lost(&mut self) -> Vec<Lost> {
        std::mem::take(&mut self.lost)
    }

    fn line_of(&self, queue: &ConsumeQueue) -> Option<String> {
        let (topic, id, max) = (queue.topic(), queue.queue_id(), queue.max_offset());
        if !queue.is_empty() {
            let Extent { first, end } = queue.extent();
            return Some(format!(
                "{topic}\t{id}\t{max}\t{first}\t{}\t{}\n",
                end.next, end.physical
            ));
        }
        // The messages of a topic that was made after the deletion are all in the log, so this queue is of the deleted one.
        (!self.deleted.contains_key(topic)).then(|| format!("{topic}\t{id}\t{max}\t{EMPTY}\n"))
    }

    /// Writes `queues` and the deleted topics, unless the file already has this content.
    pub(super) fn write(
        &mut self,
        disk: &dyn Disk,
        queues: &[Arc<ConsumeQueue>],
    ) -> Result<(), StoreError> {
        let listed = queues
            .iter()
            .filter(|q| q.max_offset() > 0 && !self.is_deleted(q));
        let mut lines: Vec<_> = listed.filter_map(|queue| self.line_of(queue)).collect();
        let deleted = self.deleted.iter();
        lines.extend(
            deleted.map(|(topic, below)| match self.undone_to.get(topic) {
                Some(before) => format!("{topic}\t{DELETED}\t{below}\t{before}\n"),
                None => format!("{topic}\t{DELETED}\t{below}\n"),
            }),
        );
        let begun = self.begun.iter();
        lines.extend(begun.map(|(topic, from)| format!("{topic}\t{DELETING}\t{from}\n")));
        lines.sort_unstable();
        let text = with_sum(&lines.concat());
        if self.written.as_ref() != Some(&text) {
            replace_file(disk, &self.path, text.as_bytes())?;
            self.written = Some(text);
        }
        Ok(())
    }
}

/// The meaning of a line.
#[derive(Debug, PartialEq, Eq)]
enum Entry {
    Queue {
        id: i32,
        max: i64,
        has_expired: bool,
        extent: Extent,
    },
    Deleted {
        below: i64,
    },
    DeletedByRecord {
        below: i64,
        before: i64,
    },
    Deleting {
        from: i64,
    },
}

fn parse(line: &str) -> Option<(&str, Entry)> {
    let mut fields = line.split('\t');
    let (topic, what, number) = (fields.next()?, fields.next()?, fields.next()?);
    let number = number.parse().ok()?;
    let entry = match what {
        DELETED => match fields.next().and_then(|before| before.parse().ok()) {
            Some(before) => Entry::DeletedByRecord {
                below: number,
                before,
            },
            None => Entry::Deleted { below: number },
        },
        DELETING => Entry::Deleting { from: number },
        id => Entry::Queue {
            id: id.parse().ok()?,
            max: number,
            has_expired: fields.clone().next() == Some(EMPTY),
            extent: parse_extent(fields).unwrap_or(Extent {
                first: 0,
                end: End {
                    next: number,
                    physical: 0,
                },
            }),
        },
    };
    Some((topic, entry))
}

/// `None` for the line of an earlier release or of a backup.
fn parse_extent<'a>(mut fields: impl Iterator<Item = &'a str>) -> Option<Extent> {
    let mut number = || fields.next()?.parse().ok().filter(|number| *number >= 0);
    Some(Extent {
        first: number()?,
        end: End {
            next: number()?,
            physical: number()?,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::SimulatedDisk;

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
        let lost = Lost {
            topic: "Gone".into(),
            queue_id: -1,
            max: 7,
            has_expired: false,
        };
        assert_eq!(queue_list.lost(), [lost]);
        assert!(queue_list.deleted().is_empty());
    }

    #[test]
    fn the_last_deletion_of_a_topic_counts_up_to_the_end_of_the_log() {
        let mut queue_list = read("A\tdeleted\t700\nB\tdeleted\t400\nA\t0\t3\n");
        let deleted = |queue_list: &QueueList| {
            let deleted = queue_list.deleted().iter();
            let text: Vec<_> = deleted.map(|(topic, at)| format!("{topic} {at}")).collect();
            text.join(", ")
        };
        assert_eq!(deleted(&queue_list), "A 700, B 400");
        queue_list.set_deleted("A", 500);
        queue_list.set_deleted("B", 800);
        assert_eq!(deleted(&queue_list), "A 700, B 800");
        assert!(!queue_list.end_deleted(800));
        assert!(queue_list.end_deleted(750));
        assert_eq!(deleted(&queue_list), "A 700, B 750");
        queue_list.forget_deleted(700);
        assert_eq!(deleted(&queue_list), "B 750");
    }
}
