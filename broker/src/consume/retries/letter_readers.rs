//! Spares a reader of a dead-letter topic the copies of letters that it has already passed. A group that is
//! reading skips them. One that is stopped, or between two receives, would come too late for that, so the mover advances
//! the offset of each group that has caught up.

use bytes::Bytes;
use minimq_journal::moved_from;
use minimq_protocol::message::RecordRef;
use minimq_protocol::name;
use minimq_store::{GetResult, GetStatus};

use super::{LETTER_QUEUE_ID, Retries};

impl Retries {
    /// Advances those groups past the copy at `offset` that have consumed everything before it.
    pub(super) fn skip_copy(&self, groups: &[String], topic: &str, offset: i64) {
        for group in groups {
            let queue = (group.as_str(), topic, LETTER_QUEUE_ID);
            self.offsets
                .commit_if(queue, offset + 1, |stored| stored == Some(offset));
        }
    }
}

/// Removes from a read the copy of each moved letter whose original is still in the queue. The group has come to the
/// copy by way of the original. Tools get the copy, since they ask for the offsets of the unhandled letters.
pub(crate) fn drop_passed_letters(
    group: &str,
    topic: &str,
    result: &mut GetResult,
    records: &mut Vec<Bytes>,
) {
    if !topic.starts_with(name::DLQ_PREFIX)
        || group == name::TOOLS_CONSUMER_GROUP
        || records.is_empty()
    {
        return;
    }
    records.retain(|record| {
        let record = RecordRef::parse_slice(record).ok();
        let original = record.and_then(|record| moved_from(&record));
        original.is_none_or(|offset| offset < result.min_offset.get())
    });
    result.count = records.len();
    result.bytes = records.iter().map(Bytes::len).sum();
    if records.is_empty() {
        result.status = GetStatus::NoMatchedMessage;
    }
}
