//! Remembers where the commit log and the journal ended before recovery. Comparing this with the recovered store shows
//! whether the last journal record was lost.

use std::ops::Range;

use minimq_protocol::message::RecordRef;
use minimq_protocol::name::JOURNAL_TOPIC;

/// Journal records carry this value in their header field `preparedTransactionOffset`. It identifies them even if their
/// topic name is damaged.
const JOURNAL_MARKER: i64 = -1;

#[derive(Clone, Debug, Default)]
pub(crate) struct PreRecoveryState {
    /// The offset up to which the commit log had been flushed, according to the checkpoint.
    pub(crate) flushed: i64,
    /// The log range of the last record in the journal's consume queue.
    pub(crate) last_journal_record: Option<Range<i64>>,
    /// The log range of the last journal record that was written completely but is damaged.
    pub(crate) last_damaged_record: Option<Range<i64>>,
}

impl PreRecoveryState {
    /// Remembers the record if it is a damaged journal record. A journal record with another topic name counts as
    /// damaged too.
    pub(crate) fn observe(&mut self, record: &RecordRef<'_>, is_intact: bool) {
        let is_journal_record = record.prepared_transaction_offset() == JOURNAL_MARKER;
        if is_journal_record && (!is_intact || record.topic() != JOURNAL_TOPIC) {
            let start = record.physical_offset();
            self.last_damaged_record = Some(start..start + record.size() as i64);
        }
    }
}
