//! Checks the contents of the journal in a store that no broker has open.

use minimq_protocol::message::RecordRef;

use super::gap::{Cause, Gap};
use super::is_journal_record;
use super::record::Record;

/// Is shown the whole records of a log in order, and finds what a start would find.
#[derive(Debug, Default)]
pub struct JournalCheck {
    records: u64,
    last: Option<i64>,
    snapshot: Option<i64>,
    gaps: Vec<Gap>,
}

impl JournalCheck {
    /// Takes the next whole record of the log.
    pub fn see(&mut self, record: &RecordRef<'_>) {
        if !is_journal_record(record) {
            return;
        }
        let at = record.physical_offset();
        let last = self.last.replace(at);
        self.records += 1;
        let Some(Record { head, .. }) = Record::of(record.body()) else {
            self.gaps.push(Gap {
                at,
                end: None,
                cause: Cause::LaterRelease,
            });
            return;
        };
        self.gaps.extend(last.and_then(|last| head.gap_after(last)));
        self.snapshot = Some(head.snapshot).filter(|start| *start >= 0);
        // A start reads nothing before the newest snapshot.
        self.gaps.retain(|gap| gap.at >= head.snapshot);
    }

    /// How many records the journal has.
    #[must_use]
    pub fn records(&self) -> u64 {
        self.records
    }

    /// What keeps a broker from building its tables from a log that begins at `log_start`.
    #[must_use]
    pub fn findings(&self, log_start: i64) -> Vec<String> {
        let deleted = self
            .snapshot
            .filter(|start| *start < log_start)
            .map(|_| Gap::of_deleted_snapshot(log_start));
        let finding = |gap: &Gap| match gap.cause {
            Cause::LaterRelease => format!("{gap}: start the store with that release"),
            Cause::Damaged | Cause::Deleted => format!(
                "{gap}: a start copies it from another member, or asks for `mqbroker --repair-journal`"
            ),
        };
        deleted.iter().chain(&self.gaps).map(finding).collect()
    }
}
