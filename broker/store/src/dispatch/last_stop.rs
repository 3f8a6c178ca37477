//! Where the commit log and the broker's metadata journal ended before recovery. Comparing that with the recovered store shows
//! whether the last record of the journal was lost.

use std::ops::Range;

use minimq_protocol::message::RecordRef;
use minimq_protocol::name::JOURNAL_TOPIC;

/// The `preparedTransactionOffset` of the journal's records. It tells them even if their topic is damaged.
const JOURNAL_MARK: i64 = -1;

/// What the files said before a start recovered them.
#[derive(Clone, Debug, Default)]
pub(crate) struct LastStop {
    /// The log was on disk up to here.
    pub(crate) flushed: i64,
    /// The last record in the journal's queue.
    pub(crate) journal_end: Option<Range<i64>>,
    /// The last record of the journal that was written completely and cannot be read as one.
    pub(crate) unreadable: Option<Range<i64>>,
}

impl LastStop {
    /// Recovery has found a record.
    pub(crate) fn see(&mut self, record: &RecordRef<'_>, is_whole: bool) {
        let is_marked = record.prepared_transaction_offset() == JOURNAL_MARK;
        if is_marked && (!is_whole || record.topic() != JOURNAL_TOPIC) {
            let at = record.physical_offset();
            self.unreadable = Some(at..at + record.size() as i64);
        }
    }
}
