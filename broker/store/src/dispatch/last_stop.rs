//! Where the commit log and the broker's metadata journal ended before recovery. Comparing that with the recovered store shows
//! whether the last record of the journal was lost.

use std::ops::Range;

use minimq_protocol::message::RecordRef;
use minimq_protocol::name::JOURNAL_TOPIC;

/// The `preparedTransactionOffset` of the journal's records. It identifies them even if their topic is corrupt.
const JOURNAL_MARKER: i64 = -1;

/// The state in which recovery found the log and the journal.
#[derive(Clone, Debug, Default)]
pub(crate) struct PreRecoveryState {
    /// The log was on disk up to here.
    pub(crate) flushed: i64,
    /// The last record in the journal's queue.
    pub(crate) journal_end: Option<Range<i64>>,
    /// The last record of the journal that was written completely and cannot be read as one.
    pub(crate) unreadable: Option<Range<i64>>,
}

impl PreRecoveryState {
    /// Called for each record that recovery finds. Remembers the record if it is a corrupt journal record.
    pub(crate) fn observe(&mut self, record: &RecordRef<'_>, is_intact: bool) {
        let is_marked = record.prepared_transaction_offset() == JOURNAL_MARKER;
        if is_marked && (!is_intact || record.topic() != JOURNAL_TOPIC) {
            let at = record.physical_offset();
            self.unreadable = Some(at..at + record.size() as i64);
        }
    }
}
