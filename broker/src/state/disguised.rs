//! Six changes are stored as changes of another kind, under a name that nothing real can have. Earlier releases apply those without
//! harm, where an unknown kind would make them give up the journal.
//!
//! Their bytes are released, and stay. A further change that readers may ignore is a [`Change::Optional`], once no member of a set
//! can run 0.1.4.

use minimq_archive::QueueRange;

use super::archive_change::ArchiveEdit;
use super::change::Change;
use super::dropped_topics::DroppedTopic;
use super::expiry_terms::ExpiryEdit;
use super::late_starts::LateStart;

/// The group whose offsets are the ends of queues. Releases up to `5dcdc27` forget them with the snapshot's last change.
pub(crate) const QUEUE_ENDS: &str = "minimq.queueEnds";
/// The group whose deleted offsets are a late start.
const LATE_START: &str = "minimq.lateStart";
/// The group whose deleted offsets are a dropped topic.
const DROPPED_TOPIC: &str = "minimq.droppedTopic";
/// Begins the name of a deleted filter that is an edit of the terms of expiry.
const EXPIRY: &str = "minimq.expiry ";
/// Ends the name of a topic whose floor is a purge of the archive.
const PURGED: &str = ".purged";
/// Ends the name of a topic whose deleted segments are messages that the archive has lost or regained.
const LOST: &str = ".lost";

/// The change that is stored in the place of this one, if it is one of the six.
pub(super) fn disguise(change: &Change) -> Option<Change> {
    Some(match change {
        Change::QueueEnds { topic, ends } => Change::Offsets {
            group: QUEUE_ENDS.into(),
            topic: topic.clone(),
            queues: ends.clone(),
        },
        Change::LateStart(start) => Change::OffsetsDeleted {
            group: LATE_START.to_owned(),
            topic: Some(start.to_text()),
        },
        Change::DroppedTopic(dropped) => Change::OffsetsDeleted {
            group: DROPPED_TOPIC.to_owned(),
            topic: Some(dropped.to_text()),
        },
        Change::Expiry(edit) => Change::FilterDeleted(format!("{EXPIRY}{}", edit.to_text()), 0),
        Change::Archive { topic, edit } => match edit {
            ArchiveEdit::Purged(floor) => Change::Floor(format!("{topic}{PURGED}"), floor.clone()),
            ArchiveEdit::Skipped(range) | ArchiveEdit::Regained(range) => {
                let is_lost = matches!(edit, ArchiveEdit::Skipped(_));
                let numbers = vec![
                    is_lost.into(),
                    range.queue_id as u64,
                    range.offsets.start as u64,
                    range.offsets.end as u64,
                ];
                Change::Archive {
                    topic: format!("{topic}{LOST}"),
                    edit: ArchiveEdit::Deleted(numbers),
                }
            }
            _ => return None,
        },
        _ => return None,
    })
}

/// The change for which a stored one stands, if that is another.
pub(super) fn reveal(stored: &Change) -> Option<Change> {
    Some(match stored {
        Change::Offsets {
            group,
            topic,
            queues,
        } if &**group == QUEUE_ENDS => Change::QueueEnds {
            topic: topic.clone(),
            ends: queues.clone(),
        },
        Change::OffsetsDeleted { group, topic } if group == LATE_START => {
            Change::LateStart(LateStart::parse(topic.as_deref()?)?)
        }
        Change::OffsetsDeleted { group, topic } if group == DROPPED_TOPIC => {
            Change::DroppedTopic(DroppedTopic::parse(topic.as_deref()?)?)
        }
        Change::FilterDeleted(name, _) => {
            Change::Expiry(ExpiryEdit::parse(name.strip_prefix(EXPIRY)?)?)
        }
        Change::Floor(name, floor) => Change::Archive {
            topic: name.strip_suffix(PURGED)?.to_owned(),
            edit: ArchiveEdit::Purged(floor.clone()),
        },
        Change::Archive {
            topic,
            edit: ArchiveEdit::Deleted(numbers),
        } => {
            let topic = topic.strip_suffix(LOST)?.to_owned();
            let [is_lost, queue_id, start, end] = numbers[..] else {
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
