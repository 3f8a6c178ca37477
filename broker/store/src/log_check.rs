//! Verifies the checksums of a range of the commit log while the store is running.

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

/// Checks the records that begin in `range`, which must start at a record boundary. Calls `visit` for each intact
/// record, and adds damaged ranges to `damage`. Returns the offset of the first record that was not checked.
pub(crate) fn check_records(
    log: &CommitLog,
    damage: &DamageList,
    queues: &ConsumeQueues,
    range: Range<i64>,
    read_from: ReadFrom,
    visit: &mut dyn FnMut(&RecordRef<'_>) -> Result<(), StoreError>,
) -> Result<i64, StoreError> {
    let log_end = log.max_offset().get();
    let files = read_handles(&log.files_in(range.start, log_end), read_from);
    let from = range.start.max(log.min_offset().get());
    let mut scanner = LogScanner::over_files(Arc::clone(&files), from, VerifyBody::Crc);
    while scanner.position() < range.end.min(log_end) {
        let offset = scanner.position();
        if let Some(known_damage) = damage.part_at(PhysicalOffset(offset)) {
            scanner.seek(known_damage.log_range().end);
            continue;
        }
        let (size, record, reason) = match scanner.step(log_end)? {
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
        // A message body can imitate a record, so the search for the next record recognizes real ones by their entries
        // in the consume queues.
        let is_in_queues = |range| Ok(!queues.record_starts(&range)?.is_empty());
        let accept_any = |_: &RecordRef<'_>| true;
        let to = match size {
            Some(size) => offset + size as i64,
            None => RecordSearch::new(&files)
                .end_of_damage(offset, log_end, accept_any, is_in_queues)?
                .unwrap_or(log_end),
        };
        tracing::error!(from = offset, to, reason, "damaged part of the commit log");
        let found = DamagedRange {
            record,
            ..DamagedRange::without_record(offset..to, reason)
        };
        damage.add(found, DamageState::Waiting);
        // If the new range overlaps a known one, `add` may have shortened it. Seek back to the new range's start, so
        // that the top of the loop skips exactly the listed ranges.
        scanner.seek(offset);
    }
    Ok(scanner.position())
}

pub(crate) fn read_handles(files: &[Arc<LogFile>], read_from: ReadFrom) -> Arc<Vec<Arc<LogFile>>> {
    Arc::new(
        files
            .iter()
            .map(|file| Arc::new(file.for_reading(read_from)))
            .collect(),
    )
}
