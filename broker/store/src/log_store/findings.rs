//! Persists the data loss that recovery has found. This must precede the truncation of the log, which erases the
//! evidence.
//!
//! A replicated store adds lost ranges to its `DamageList`, for repair from another broker. A standalone store accepts
//! them as lost. If it has lost the start or the end of its log, it raises an alarm.
//!
//! Intact records that recovery finds after the new end of the log are called *trailing*. `trailing.records_end` is
//! where they end, or `None` if there are none.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::truncation::{QuarantineKind, quarantine};
use crate::commit_log::folders::LogFolders;
use crate::commit_log::scanner::LONGEST_RECORD;
use crate::config::StoreConfig;
use crate::damage::DamageList;
use crate::damage::list::DamageState;
use crate::epochs::Epochs;
use crate::error::StoreError;
use crate::io::Disk;
use crate::recovery::scan::{Scan, ScanResult};
use crate::recovery::tail::TornWrites;

pub(super) fn has_replicas(epochs: &Epochs) -> bool {
    epochs
        .content()
        .is_some_and(|content| !content.epochs.is_empty())
}

/// Handles the loss of the log's oldest files. A standalone broker raises the alarm. A replicated one recreates the
/// files with zeros, and they are then repaired like any other damage.
pub(super) fn record_lost_start(
    disk: &dyn Disk,
    config: &StoreConfig,
    epochs: &Epochs,
    lost: Range<i64>,
) -> Result<(), StoreError> {
    tracing::error!(
        from = lost.start,
        to = lost.end,
        "the oldest files of the log are gone, but retention has not deleted them"
    );
    if !has_replicas(epochs) {
        // The alarm is an empty quarantine file, so no log files are passed.
        let (root, empty_range) = (&config.store_path_root_dir, lost.start..lost.start);
        return quarantine(
            disk,
            root,
            &Arc::default(),
            empty_range,
            QuarantineKind::LostStart,
        )
        .map(drop);
    }
    let (folders, file_size) = (
        LogFolders::from_config(config),
        config.mapped_file_size_commit_log,
    );
    let path_of = |base| folders.path_for_new_file(disk, base, file_size as i64);
    for path in lost.step_by(file_size as usize).filter_map(path_of) {
        // The files are sparse, because somebody may have deleted the originals to free a full disk.
        disk.create(&path)
            .and_then(|file| file.set_len(file_size))
            .map_err(|error| StoreError::io(&path, "create", error))?;
    }
    Ok(())
}

/// Lists the damaged ranges, copies the records after the log's end to `cut/`, and raises the alarm if acknowledged
/// records may be lost.
pub(super) fn record_findings(
    disk: &dyn Disk,
    scan: &Scan<'_>,
    scanned: &ScanResult,
    damage: &DamageList,
    epochs: &Epochs,
) -> Result<(), StoreError> {
    let (end, trailing) = (scanned.report.end.get(), scanned.trailing);
    let has_replicas = has_replicas(epochs);
    let lost_end = lost_end(scan, scanned, damage);
    let truncates_intact_records = trailing.is_torn_tail && trailing.records_end.is_some();
    // The lost end of the log, if the store has no replica that could supply it.
    let unrecoverable = lost_end.as_ref().filter(|_| !has_replicas);
    if let Some(lost) = unrecoverable {
        refuse_unreadable_end(scan, lost)?;
    }
    // This log may now lack acknowledged messages, so the file `epochs` must no longer call it intact.
    if (truncates_intact_records || unrecoverable.is_some())
        && epochs.content().is_some_and(|content| content.intact)
    {
        epochs.update(|content| content.intact = false)?;
    }

    let root = &scan.config.store_path_root_dir;
    let quarantine_trailing_as = |kind| {
        quarantine(
            disk,
            root,
            &scan.files,
            end..trailing.records_end.unwrap_or(end),
            kind,
        )
    };
    // A copy of the kind `Stranded` is the alarm. It is raised if acknowledged records may be gone:
    //
    // - The end is lost, and no replica has it.
    // - Recovery truncates intact records because a sector of zeros precedes them (`ZerosFrom`). The zeros only suggest
    //   a torn tail, so these records may have been flushed and acknowledged.
    if unrecoverable.is_some()
        || truncates_intact_records && matches!(scan.tail.torn, TornWrites::ZerosFrom(_))
    {
        let copy = quarantine_trailing_as(QuarantineKind::Stranded)?;
        tracing::error!(end, copy = %copy.display(), "the log is shorter than it was");
    } else if trailing.records_end.is_some() {
        match quarantine_trailing_as(QuarantineKind::Plain) {
            Ok(copy) => {
                tracing::warn!(end, copy = %copy.display(), "the records behind the end of the log are put aside")
            }
            // The startup continues without the copy. Either another broker has the records, or they were never
            // flushed, so a power cut could have lost them anyway.
            Err(error) => {
                tracing::warn!(%error, "no copy is kept of the records behind the end of the log")
            }
        }
    }

    let log_min = scan.files.first().map_or(0, |file| file.base);
    match has_replicas {
        true => damage.apply_recovery_report(
            &scanned.report,
            log_min,
            DamageState::Unrepaired,
            lost_end,
        ),
        false => damage.apply_recovery_report(&scanned.report, log_min, DamageState::GivenUp, None),
    }
}

/// The range that is missing at the end of the log, if the log is known to have been longer. A torn tail does not
/// count, nor does what a slave truncates on purpose.
fn lost_end(scan: &Scan<'_>, scanned: &ScanResult, damage: &DamageList) -> Option<Range<i64>> {
    // A checkpoint without a flushed offset was written by RocketMQ, which moves the end of a log back without erasing
    // the later records. Trailing records then prove no loss.
    scan.checkpoint.flushed_offset?;
    let trailing = scanned.trailing;
    let trailing_end = trailing.records_end.filter(|_| !trailing.is_torn_tail);
    let awaiting_repair_end = damage.undecided().last().map(|part| part.log_range().end);
    // The log once reached at least the largest of three offsets: `safe_offset`, up to which it should have survived
    // the last stop; the end of the trailing records; and the end of the last range that awaits repair.
    let former_end = scan
        .tail
        .safe_offset
        .max(trailing_end.max(awaiting_repair_end).unwrap_or(0));
    // `max_end` is where a slave truncates its log to match its master's.
    let lost = scanned.report.end.get()..former_end.min(scan.max_end);
    (!lost.is_empty() && !scan.files.is_empty()).then_some(lost)
}

/// Fails if the start of the lost range cannot be read. The read error may be transient, and recovery would truncate
/// those records for good.
fn refuse_unreadable_end(scan: &Scan<'_>, lost: &Range<i64>) -> Result<(), StoreError> {
    let Some(file) = scan
        .files
        .iter()
        .find(|file| (file.base..file.end()).contains(&lost.start))
    else {
        return Ok(());
    };
    let mut bytes = vec![0; LONGEST_RECORD.min((lost.end - lost.start) as usize)];
    file.read(lost.start, &mut bytes).map(drop).map_err(|error| {
        let remedy = format!(
            "{error}, in the last messages of the log. Check the disk. To go on without what cannot be read, replace \
             the file by a copy that `dd bs=4096 conv=noerror,sync` has made"
        );
        StoreError::io(&file.path, "read", io::Error::other(remedy))
    })
}
