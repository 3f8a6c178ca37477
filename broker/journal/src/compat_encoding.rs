//! Backward-compatible encoding for newer kinds of `Change`. Each is stored as a change of an older kind, under a
//! reserved name that no real group, topic or filter can have. Earlier releases apply such a change harmlessly, whereas
//! an unknown kind would make them abandon the journal.
//!
//! These encodings are released and must not change. Any further change that readers may ignore should be a
//! [`Change::Optional`], once no replica can still run 0.1.4.

use minimq_archive::QueueRange;

use crate::archive_change::ArchiveEdit;
use crate::change::Change;
use crate::expiry_change::ExpiryEdit;
use crate::group_change::{DroppedTopic, Fork, Jumps, LateStart, PendingQueues};

/// The reserved group whose offsets encode `QueueEnds`. After writing them, a snapshot deletes this group's offsets,
/// because an earlier release would keep them as real offsets.
pub const QUEUE_ENDS_GROUP: &str = "minimq.queueEnds";
/// Each of these reserved groups stands for one kind of change, which is stored as an `OffsetsDeleted` of that group.
const LATE_START_GROUP: &str = "minimq.lateStart";
const DROPPED_TOPIC_GROUP: &str = "minimq.droppedTopic";
const SEEK_GROUP: &str = "minimq.seek";
const FORMER_READER_GROUP: &str = "minimq.formerReader";
const JUMPS_GROUP: &str = "minimq.jumps";
const FORK_GROUP: &str = "minimq.fork";
/// An `ExpiryEdit` is stored as a `FilterDeleted` whose filter name has this prefix. Its version, 0, is unused.
const EXPIRY_PREFIX: &str = "minimq.expiry ";
/// `ArchiveEdit::Purged` is stored as a `LowWatermarkRaised` whose topic name has this suffix.
const PURGED_SUFFIX: &str = ".purged";
/// `ArchiveEdit::Skipped` and `Regained` are stored as an `ArchiveEdit::Deleted` whose topic name has this suffix.
/// In place of upload ids it lists 1 (`Skipped`) or 0 (`Regained`), the queue id, and the range's start and end.
const LOST_SUFFIX: &str = ".lost";

/// The change to store instead of `change`. `None` if `change` is stored as it is.
pub(crate) fn to_compat_form(change: &Change) -> Option<Change> {
    let as_offsets_deleted = |group: &str, text| Change::OffsetsDeleted {
        group: group.to_owned(),
        topic: Some(text),
    };
    Some(match change {
        Change::QueueEnds { topic, ends } => Change::Offsets {
            group: QUEUE_ENDS_GROUP.into(),
            topic: topic.clone(),
            queues: ends.clone(),
        },
        Change::LateStart(start) => as_offsets_deleted(LATE_START_GROUP, start.to_text()),
        Change::DroppedTopic(dropped) => as_offsets_deleted(DROPPED_TOPIC_GROUP, dropped.to_text()),
        Change::Seek(seek) => as_offsets_deleted(SEEK_GROUP, seek.to_text()),
        Change::FormerReader(reader) => as_offsets_deleted(FORMER_READER_GROUP, reader.to_text()),
        Change::Jumps(jumps) => as_offsets_deleted(JUMPS_GROUP, jumps.to_text()),
        Change::Fork(fork) => as_offsets_deleted(FORK_GROUP, fork.to_text()),
        Change::Expiry(edit) => {
            Change::FilterDeleted(format!("{EXPIRY_PREFIX}{}", edit.to_text()), 0)
        }
        Change::Archive { topic, edit } => match edit {
            ArchiveEdit::Purged(watermark) => {
                Change::LowWatermarkRaised(format!("{topic}{PURGED_SUFFIX}"), watermark.clone())
            }
            ArchiveEdit::Skipped(range) | ArchiveEdit::Regained(range) => {
                let is_lost = matches!(edit, ArchiveEdit::Skipped(_));
                let fields = vec![
                    is_lost.into(),
                    range.queue_id as u64,
                    range.offsets.start as u64,
                    range.offsets.end as u64,
                ];
                Change::Archive {
                    topic: format!("{topic}{LOST_SUFFIX}"),
                    edit: ArchiveEdit::Deleted(fields),
                }
            }
            _ => return None,
        },
        _ => return None,
    })
}

/// The change that `stored` encodes. `None` if `stored` is an ordinary change.
pub(crate) fn from_compat_form(stored: &Change) -> Option<Change> {
    Some(match stored {
        Change::Offsets {
            group,
            topic,
            queues,
        } if &**group == QUEUE_ENDS_GROUP => Change::QueueEnds {
            topic: topic.clone(),
            ends: queues.clone(),
        },
        Change::OffsetsDeleted {
            group,
            topic: Some(text),
        } => match group.as_str() {
            LATE_START_GROUP => Change::LateStart(LateStart::parse(text)?),
            DROPPED_TOPIC_GROUP => Change::DroppedTopic(DroppedTopic::parse(text)?),
            SEEK_GROUP => Change::Seek(PendingQueues::parse(text)?),
            FORMER_READER_GROUP => Change::FormerReader(PendingQueues::parse(text)?),
            JUMPS_GROUP => Change::Jumps(Jumps::parse(text)?),
            FORK_GROUP => Change::Fork(Fork::parse(text)?),
            _ => return None,
        },
        Change::FilterDeleted(name, _) => {
            Change::Expiry(ExpiryEdit::parse(name.strip_prefix(EXPIRY_PREFIX)?)?)
        }
        Change::LowWatermarkRaised(name, watermark) => Change::Archive {
            topic: name.strip_suffix(PURGED_SUFFIX)?.to_owned(),
            edit: ArchiveEdit::Purged(watermark.clone()),
        },
        Change::Archive {
            topic,
            edit: ArchiveEdit::Deleted(fields),
        } => {
            let topic = topic.strip_suffix(LOST_SUFFIX)?.to_owned();
            let [is_lost, queue_id, start, end] = fields[..] else {
                return None;
            };
            let range = QueueRange {
                queue_id: queue_id as i32,
                offsets: start as i64..end as i64,
            };
            let edit = if is_lost == 0 {
                ArchiveEdit::Regained(range)
            } else {
                ArchiveEdit::Skipped(range)
            };
            Change::Archive { topic, edit }
        }
        _ => return None,
    })
}
