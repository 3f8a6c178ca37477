//! Decides whether a record that is still in the commit log is logically deleted: it lies below its topic's low
//! watermark, which expiry and purges raise, or its topic was deleted.

use minimq_protocol::properties::name as property;
use minimq_protocol::timer::added;
use minimq_protocol::{MessageView, name};
use minimq_store::{PhysicalOffset, Store, internal};

use crate::base::Refusal;
use crate::state::ArchiveEdit;

use super::journal::first_half_offset;
use super::records::is_below_low_watermark;
use super::{Log, PendingChange};

impl Log {
    /// Makes a purge final in the archive: ends the grace period of the archived messages below the topic's low
    /// watermark, or only of those before `before_ms`.
    pub(crate) fn record_purge(
        &self,
        topic: &str,
        before_ms: Option<i64>,
    ) -> Result<PendingChange, Refusal> {
        let durability = self.capture_durability().with_forced_fsync();
        let mut writer = self.writer()?;
        let tables = self.tables();
        let edit = tables.low_watermarks.get(topic).and_then(|watermark| {
            tables
                .archived
                .with_entry(topic, |entry| entry.purge_edit(watermark, before_ms))?
        });
        let changes = ArchiveEdit::to_journal_changes(topic, edit, writer.max_queues_per_change());
        writer.write(changes)?;
        Ok(durability.for_change_ending_at(writer.end()))
    }

    /// Whether a record's message has expired, was purged, or was deleted with its topic. The sender of a delayed or
    /// transactional message gets the id of a record in an internal queue. While that record is pending, only the
    /// deletion of its real topic removes it.
    pub(crate) fn is_gone(&self, message: &MessageView) -> bool {
        let tables = self.tables();
        let at = message.physical_offset();
        let Some(is_wait_over) = self.is_wait_over(message) else {
            return internal::is_topic_deleted(&self.store, message.topic(), PhysicalOffset(at))
                || is_below_low_watermark(&self.store, message);
        };
        let topic = message.properties().get(property::REAL_TOPIC);
        is_topic_deleted(message, &self.store)
            || topic
                .is_some_and(|topic| is_wait_over && at < tables.low_watermarks.log_offset(topic))
    }

    /// Whether the wait of a timed, delayed or half message is over. `None` for other records.
    pub(crate) fn is_wait_over(&self, message: &MessageView) -> Option<bool> {
        let (tables, offset) = (self.tables(), message.queue_offset());
        Some(match message.topic() {
            // A delay level is its queue id plus 1, and its offset is the next one to deliver.
            name::SCHEDULE_TOPIC => {
                tables.delay.offset(message.queue_id().saturating_add(1)) > Some(offset)
            }
            name::TIMER_TOPIC => offset >= 0 && tables.timers.contains(offset),
            name::TRANS_HALF_TOPIC => tables
                .ended_transactions
                .contains(first_half_offset(message)),
            _ => return None,
        })
    }
}

/// Whether the target topic of a delayed or transactional record was deleted after the record was stored. A retry is
/// also deleted with the topic on which it has failed, since consumers see it as a message of that topic.
///
/// A copy of the record, at a later offset, would escape the deletion. So hold the journal's writer from this check
/// until the copy is appended.
pub(crate) fn is_topic_deleted(record: &MessageView, store: &Store) -> bool {
    let properties = record.properties();
    let at = PhysicalOffset(record.physical_offset());
    let is_deleted = |topic| internal::is_topic_deleted(store, topic, at);
    added(properties, property::REAL_TOPIC).is_some_and(|topic| {
        is_deleted(topic)
            || topic.starts_with(name::RETRY_PREFIX)
                && added(properties, property::RETRY_TOPIC).is_some_and(is_deleted)
    })
}
