//! Decides whether a record that is still in the commit log is logically deleted: it lies below its topic's low
//! watermark, or its topic was deleted. Also records purges for the archive in the journal.
//!
//! A waiting message names its target topic in the property `REAL_TOPIC`.

use minimq_protocol::message::properties::name as property;
use minimq_protocol::message::timer::added;
use minimq_protocol::{MessageView, name};
use minimq_store::{PhysicalOffset, Store};

use super::journal::first_half_offset;
use super::records::is_below_low_watermark;
use super::{Log, PendingChange};
use crate::base::Refusal;
use crate::state::ArchiveEdit;

impl Log {
    /// Makes a purge final in the archive, after the caller has raised the topic's low watermark. This ends the grace
    /// period during which archived messages below the watermark can be recovered.
    ///
    /// With `before_ms`, the period ends only for the segments that begin before that time. The caller passes
    /// `before_ms` if expiry has already hidden messages that are newer than those to be purged. They have merely
    /// expired, and must stay recoverable.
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

    /// Whether a record's message has expired, was purged, or was deleted with its topic.
    ///
    /// A client can also look up the record of a waiting message in its internal topic. That record counts as gone if
    /// its target topic was deleted, or if its wait is over and it lies below the target's low watermark.
    pub(crate) fn is_gone(&self, message: &MessageView) -> bool {
        let tables = self.tables();
        let log_offset = message.physical_offset();
        let Some(is_wait_over) = self.is_wait_over(message) else {
            return self
                .store
                .is_topic_deleted(message.topic(), PhysicalOffset(log_offset))
                || is_below_low_watermark(&self.store, message);
        };
        let target_topic = message.properties().get(property::REAL_TOPIC);
        is_target_topic_deleted(message, &self.store)
            || target_topic.is_some_and(|topic| {
                is_wait_over && log_offset < tables.low_watermarks.log_offset(topic)
            })
    }

    /// `None` if the record is not a timer, a delayed message or a half message.
    pub(crate) fn is_wait_over(&self, message: &MessageView) -> Option<bool> {
        let (tables, offset) = (self.tables(), message.queue_offset());
        Some(match message.topic() {
            // The delay level is the queue id plus 1. `tables.delay` has each level's next offset to deliver.
            name::SCHEDULE_TOPIC => {
                tables.delay.offset(message.queue_id().saturating_add(1)) > Some(offset)
            }
            // `tables.timers` is the set of finished timers.
            name::TIMER_TOPIC => offset >= 0 && tables.timers.contains(offset),
            // A half message may be appended again, so its transaction is identified by the offset of the original.
            name::TRANS_HALF_TOPIC => tables
                .ended_transactions
                .contains(first_half_offset(message)),
            _ => return None,
        })
    }
}

/// Whether the target topic of a waiting message was deleted after the record was stored. A retry is also deleted with
/// its original topic, since consumers see it as a message of that topic.
///
/// A deletion covers only the records stored before it. A caller that appends a copy of the record must therefore hold
/// the journal's writer from this check until the append. Otherwise the topic could be deleted in between, and the copy
/// would survive.
pub(crate) fn is_target_topic_deleted(record: &MessageView, store: &Store) -> bool {
    let properties = record.properties();
    let log_offset = PhysicalOffset(record.physical_offset());
    let is_deleted = |topic| store.is_topic_deleted(topic, log_offset);
    // `added` searches the properties from the end, where the broker appends its own.
    added(properties, property::REAL_TOPIC).is_some_and(|topic| {
        is_deleted(topic)
            || topic.starts_with(name::RETRY_PREFIX)
                && added(properties, property::RETRY_TOPIC).is_some_and(is_deleted)
    })
}
