//! An offline check of the journal, in a store that no broker has open. It finds the gaps that would keep a starting
//! broker from building its tables.

use std::path::Path;

use minimq_protocol::message::{RecordRef, Verdict, VerifyBody, check};
use minimq_store::StoreError;

use crate::gap::{Gap, GapCause};
use crate::gap_file::GapFile;
use crate::origin::{Origin, is_journal_record};
use crate::record::Record;

/// Visits the records of a log in order, and collects the gaps.
#[derive(Debug)]
pub struct JournalCheck {
    gap_file: GapFile,
    records: u64,
    last_record_offset: Option<i64>,
    snapshot_offset: Option<i64>,
    gaps: Vec<Gap>,
}

impl JournalCheck {
    /// Creates a check for the store in `root`.
    ///
    /// # Errors
    /// When the gaps that earlier starts have recorded cannot be read.
    pub fn new(root: &Path) -> Result<Self, StoreError> {
        Ok(Self {
            gap_file: GapFile::open(root)?,
            records: 0,
            last_record_offset: None,
            snapshot_offset: None,
            gaps: Vec::new(),
        })
    }

    /// Checks the next record of the log, which may be damaged.
    pub fn see(&mut self, record: &RecordRef<'_>) {
        if Origin::of(record) != Some(Origin::Journal) {
            return;
        }
        let at = record.physical_offset();
        let range = at..at + record.size() as i64;
        let previous_offset = self.last_record_offset.replace(at);
        self.records += 1;
        let is_intact = matches!(check(record.raw(), VerifyBody::Crc), Verdict::Whole(_));
        if !is_journal_record(record) || !is_intact {
            return self.gaps.push(Gap::of_record(&range, GapCause::Damaged));
        }
        let Some(Record { header, .. }) = Record::decode(record.body()) else {
            return self
                .gaps
                .push(Gap::of_record(&range, GapCause::LaterRelease));
        };
        self.gaps
            .extend(previous_offset.and_then(|last| header.gap_after(last)));
        self.snapshot_offset = Some(header.snapshot).filter(|start| *start >= 0);
        // Gaps before the newest snapshot are harmless, because a starting broker does not read that far back.
        self.gaps.retain(|gap| gap.at >= header.snapshot);
    }

    #[must_use]
    pub fn records(&self) -> u64 {
        self.records
    }

    /// Describes each gap, with its remedy. `log_start` is the offset of the oldest log file.
    #[must_use]
    pub fn findings(&self, log_start: i64) -> Vec<String> {
        let deleted_snapshot = self
            .snapshot_offset
            .filter(|start| *start < log_start)
            .map(|_| Gap::of_deleted_snapshot(log_start));
        // Recovery may have truncated a damaged journal record at the end of the log. That is a gap, unless a journal
        // record has since been written at or after that offset.
        let truncated_record = self
            .gap_file
            .lost_tail()
            .filter(|range| self.last_record_offset < Some(range.start))
            .map(|range| Gap::of_record(&range, GapCause::Damaged));
        let finding = |gap: &Gap| match gap.cause {
            GapCause::LaterRelease => format!("{gap}: start the store with that release"),
            _ if self.gap_file.are_accepted(&[*gap]) => {
                format!("{gap}: its loss was accepted, and the next start goes on without it")
            }
            GapCause::Damaged | GapCause::Deleted => format!(
                "{gap}: a start copies it from another member, or asks for `mqbroker --repair-journal`"
            ),
        };
        let gaps = deleted_snapshot
            .iter()
            .chain(&self.gaps)
            .chain(&truncated_record);
        gaps.map(finding).collect()
    }
}
