//! Verifies the checksums of a range of the open commit log, and adds the corrupt parts to the store's damage list.

use std::ops::Range;
use std::sync::Arc;

use minimq_protocol::message::{RecordRef, VerifyBody};

use crate::commit_log::CommitLog;
use crate::commit_log::file::{LogFile, ReadFrom};
use crate::commit_log::resync::RecordSearch;
use crate::commit_log::scanner::{LogScanner, Step};
use crate::consume_queue::ConsumeQueues;
use crate::damage::list::DamageState;
use crate::damage::{DamageList, DamagedRange, DamagedRecord};
use crate::error::StoreError;
use crate::offset::PhysicalOffset;

/// Checks the records that begin in a range, whose start must be that of a record. Calls `visit` for the intact ones,
/// and lists the corrupt parts. Returns the start of the first record that was not checked.
pub(crate) fn check_records(
    log: &CommitLog,
    damage: &DamageList,
    queues: &ConsumeQueues,
    range: Range<i64>,
    read_from: ReadFrom,
    visit: &mut dyn FnMut(&RecordRef<'_>) -> Result<(), StoreError>,
) -> Result<i64, StoreError> {
    let end = log.max_offset().get();
    let files = for_reading(&log.files_in(range.start, end), read_from);
    let from = range.start.max(log.min_offset().get());
    let mut scanner = LogScanner::over_files(Arc::clone(&files), from, VerifyBody::Crc);
    while scanner.position() < range.end.min(end) {
        let at = scanner.position();
        if let Some(listed) = damage.part_at(PhysicalOffset(at)) {
            scanner.seek(listed.log_range().end);
            continue;
        }
        let (size, record, reason) = match scanner.step(end)? {
            Step::Record(record) => {
                visit(&record)?;
                continue;
            }
            Step::EndOfFile => continue,
            Step::CaughtUp => (None, None, "a file of the log is missing".into()),
            Step::Damaged {
                size,
                record,
                reason,
            } => (Some(size), record.as_ref().map(DamagedRecord::of), reason),
            Step::Nothing { reason, .. } => (None, None, reason),
        };
        let queued_in = |range| queues.record_starts(&range);
        let to = match size {
            Some(size) => at + size as i64,
            None => RecordSearch::new(&files)
                .end_of_corruption(at, end, |_| true, queued_in)?
                .unwrap_or(end),
        };
        tracing::error!(from = at, to, reason, "damaged part of the commit log");
        let found = DamagedRange {
            record,
            ..DamagedRange::without_record(at..to, reason)
        };
        damage.add(found, DamageState::Waiting);
        // The list may have shortened the new part to where an older one begins. Return to `at`, so that the loop skips
        // each part as listed.
        scanner.seek(at);
    }
    Ok(scanner.position())
}

pub(crate) fn for_reading(files: &[Arc<LogFile>], read_from: ReadFrom) -> Arc<Vec<Arc<LogFile>>> {
    Arc::new(
        files
            .iter()
            .map(|file| Arc::new(file.for_reading(read_from)))
            .collect(),
    )
}
