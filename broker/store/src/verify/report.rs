//! The problems that a verification has found, and whether a broker's next recovery would fix them.
//!
//! The `number` of a queue entry or a message is its queue offset.

use std::fmt;
use std::path::PathBuf;

use super::files::StoreSizes;
use crate::checkpoint::CheckpointContent;
use crate::consume_queue::QueueEntry;
use crate::damage::DamagedRange;
use crate::offset::PhysicalOffset;
use crate::recovery::{Cut, RecoveryReport};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// A damaged range of the log. The next recovery records it as damaged, and its messages are never served.
    Damaged(DamagedRange),
    /// The valid log is followed by invalid data, as after a torn write. The next recovery truncates the rest.
    Cut(Cut),
    /// A file that is too short. Its missing end counts as zeros.
    ShortFile {
        path: PathBuf,
        len: u64,
        /// The length of the other files of its kind.
        expected: u64,
    },
    /// Files are missing in the middle of a queue. The next start creates the queue again.
    QueueGap {
        folder: PathBuf,
        /// Queue offset of the first missing entry.
        from: i64,
        /// Queue offset of the next entry that exists.
        to: i64,
    },
    /// A queue has no files, although the log has messages for it. Either its topic was deleted, or the files were
    /// lost.
    NoQueue {
        queue: (String, i32),
        /// Number of messages.
        records: u64,
    },
    /// A queue lacks the entry for a message, but has later entries.
    EntryMissing {
        queue: (String, i32),
        number: i64,
        /// Offset of its record.
        at: PhysicalOffset,
    },
    /// An entry's log offset, size or tags code does not match the message at its queue offset.
    EntryWrong {
        queue: (String, i32),
        number: i64,
        /// The entry in the queue.
        entry: QueueEntry,
        expected: QueueEntry,
    },
    /// An entry refers to a log offset where there is no such message.
    EntryDangling {
        queue: (String, i32),
        number: i64,
        entry: QueueEntry,
    },
    /// A queue has entries for messages of a deleted topic. The next start removes them.
    DeletedTopic { queue: (String, i32), entries: u64 },
    /// An index file contradicts itself.
    IndexFile { path: PathBuf, reason: String },
    /// The index lacks a key of a message, but has later keys.
    KeyMissing {
        /// Offset of the record.
        at: PhysicalOffset,
        /// The text that the index hashes: the topic and the key.
        key: String,
    },
    /// An index entry for a key that the log does not have.
    KeyDangling {
        path: PathBuf,
        /// The entry's position in the index file.
        number: u32,
        /// The offset in the entry.
        at: PhysicalOffset,
    },
}

impl Finding {
    /// Whether a recovery that rewrites queues and index from log offset `from` on fixes this problem without losing an
    /// intact message.
    fn is_fixed_by_recovery(&self, from: i64) -> bool {
        match self {
            Self::Damaged(_) | Self::ShortFile { .. } => false,
            Self::Cut(_)
            | Self::QueueGap { .. }
            | Self::NoQueue { .. }
            | Self::DeletedTopic { .. }
            | Self::IndexFile { .. } => true,
            Self::EntryMissing { at, .. }
            | Self::KeyMissing { at, .. }
            | Self::KeyDangling { at, .. } => at.get() >= from,
            Self::EntryWrong {
                expected: entry, ..
            }
            | Self::EntryDangling { entry, .. } => entry.physical_offset >= from,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fields_of = |entry: &QueueEntry| (entry.physical_offset, entry.size, entry.tags_code);
        match self {
            Self::Damaged(range) => {
                write!(
                    out,
                    "damaged: commit log {}..{}: {}",
                    range.from, range.to, range.reason
                )?;
                match &range.record {
                    Some(record) => write!(
                        out,
                        " ({}/{} number {})",
                        record.topic, record.queue_id, record.queue_offset
                    ),
                    None => Ok(()),
                }
            }
            Self::Cut(cut) => write!(
                out,
                "torn: the commit log ends at {}, {} records behind it are cut: {}",
                cut.at,
                cut.records.len(),
                cut.reason
            ),
            Self::ShortFile {
                path,
                len,
                expected,
            } => write!(
                out,
                "short: {} has {len} of {expected} bytes",
                path.display()
            ),
            Self::QueueGap { folder, from, to } => write!(
                out,
                "queue: {} lacks the files of entries {from}..{to}",
                folder.display()
            ),
            Self::NoQueue {
                queue: (topic, id),
                records,
            } => write!(
                out,
                "queue: {topic}/{id} has no files, the log has {records} messages of it (deleted topic, or lost)"
            ),
            Self::EntryMissing {
                queue: (topic, id),
                number,
                at,
            } => write!(
                out,
                "queue: {topic}/{id} lacks entry {number} for the message at {at}"
            ),
            Self::EntryWrong {
                queue: (topic, id),
                number,
                entry,
                expected,
            } => write!(
                out,
                "queue: {topic}/{id} entry {number} says (offset, size, tags code) {:?}, the message has {:?}",
                fields_of(entry),
                fields_of(expected)
            ),
            Self::EntryDangling {
                queue: (topic, id),
                number,
                entry,
            } => write!(
                out,
                "queue: {topic}/{id} entry {number} points to {}, where the log has no such message",
                entry.physical_offset
            ),
            Self::DeletedTopic {
                queue: (topic, id),
                entries,
            } => write!(
                out,
                "queue: {topic}/{id} has {entries} entries of a topic that was deleted"
            ),
            Self::IndexFile { path, reason } => {
                write!(out, "index: {}: {reason}", path.display())
            }
            Self::KeyMissing { at, key } => {
                write!(out, "index: key {key} of the message at {at} is missing")
            }
            Self::KeyDangling { path, number, at } => write!(
                out,
                "index: {} entry {number} points to {at}, where the log has no such key",
                path.display()
            ),
        }
    }
}

/// The findings of a verification. All are counted, but only the first `max_listed` are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The first findings.
    pub list: Vec<Finding>,
    /// The number of all findings.
    pub total: u64,
    max_listed: usize,
    /// After an unclean stop: the offset from which the next start writes queues and index again.
    pub(super) rebuilt_from: Option<i64>,
    /// The number of findings that the next recovery fixes.
    recoverable: u64,
    /// The first findings that recovery does not fix.
    unrecoverable: Vec<Finding>,
}

impl Findings {
    pub(super) fn new(max_listed: usize) -> Self {
        Self {
            max_listed,
            ..Self::default()
        }
    }

    pub(super) fn add(&mut self, finding: Finding) {
        self.total += 1;
        if self
            .rebuilt_from
            .is_some_and(|from| finding.is_fixed_by_recovery(from))
        {
            self.recoverable += 1;
        } else if self.unrecoverable.len() < self.max_listed {
            self.unrecoverable.push(finding.clone());
        }
        if self.list.len() < self.max_listed {
            self.list.push(finding);
        }
    }

    /// The findings that the next recovery does not fix: at most `max_listed` of them, and their total number. Such
    /// findings indicate real damage, not the normal effects of a crash or of copying a running store.
    #[must_use]
    pub fn damage(&self) -> (&[Finding], u64) {
        (&self.unrecoverable, self.total - self.recoverable)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueCounts {
    pub queues: u64,
    /// Entries that point to the right message.
    pub matched: u64,
    /// Messages that are newer than their queue's last entry. The next start adds their entries.
    pub behind: u64,
    /// Messages that need no entry: their topic was deleted, or their queue offset was reassigned to a newer message.
    pub superseded: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexCounts {
    pub files: u64,
    /// Entries for which the log has the key.
    pub matched: u64,
    /// Keys of messages that are newer than the last index entry. They are added in the background after the next
    /// start.
    pub behind: u64,
}

#[derive(Clone, Debug)]
pub struct VerifyReport {
    pub sizes: StoreSizes,
    /// False if the broker had crashed.
    pub clean: bool,
    pub checkpoint: CheckpointContent,
    /// First byte of the log.
    pub log_min: PhysicalOffset,
    /// What the next start would find in the log.
    pub log: RecoveryReport,
    pub queues: QueueCounts,
    pub index: IndexCounts,
    pub findings: Findings,
}

impl VerifyReport {
    /// Whether no problem was found.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.findings.total == 0
    }
}
