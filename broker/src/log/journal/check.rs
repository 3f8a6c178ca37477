//! Checks the contents of the journal in a store that no broker has open.

use std::path::Path;

use minimq_protocol::message::{RecordRef, Verdict, VerifyBody, check};
use minimq_store::StoreError;

use super::gap::{Cause, Gap};
use super::gap_notes::GapNotes;
use super::record::Record;
use super::{Origin, is_journal_record};

/// Is shown the records of a log in order, and finds what a start would find.
#[derive(Debug)]
pub struct JournalCheck {
    notes: GapNotes,
    records: u64,
    last: Option<i64>,
    snapshot: Option<i64>,
    gaps: Vec<Gap>,
}

impl JournalCheck {
    /// For the store in this folder.
    ///
    /// # Errors
    /// When what earlier starts have noted cannot be read.
    pub fn new(root: &Path) -> Result<Self, StoreError> {
        Ok(Self {
            notes: GapNotes::open(root)?,
            records: 0,
            last: None,
            snapshot: None,
            gaps: Vec::new(),
        })
    }

    /// Takes the next record of the log, which may be damaged.
    pub fn see(&mut self, record: &RecordRef<'_>) {
        if Origin::of(record) != Some(Origin::Journal) {
            return;
        }
        let at = record.physical_offset();
        let place = at..at + record.size() as i64;
        let last = self.last.replace(at);
        self.records += 1;
        let is_whole = matches!(check(record.raw(), VerifyBody::Crc), Verdict::Whole(_));
        if !is_journal_record(record) || !is_whole {
            return self.gaps.push(Gap::of_record(&place, Cause::Damaged));
        }
        let Some(Record { head, .. }) = Record::of(record.body()) else {
            return self.gaps.push(Gap::of_record(&place, Cause::LaterRelease));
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
        let dropped = self
            .notes
            .lost_end()
            .filter(|place| self.last < Some(place.start))
            .map(|place| Gap::of_record(&place, Cause::Damaged));
        let finding = |gap: &Gap| match gap.cause {
            Cause::LaterRelease => format!("{gap}: start the store with that release"),
            _ if self.notes.are_accepted(&[*gap]) => {
                format!("{gap}: its loss was accepted, and the next start goes on without it")
            }
            Cause::Damaged | Cause::Deleted => format!(
                "{gap}: a start copies it from another member, or asks for `mqbroker --repair-journal`"
            ),
        };
        let all = deleted.iter().chain(&self.gaps).chain(&dropped);
        all.map(finding).collect()
    }
}
