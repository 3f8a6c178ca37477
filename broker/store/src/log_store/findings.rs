//! Keeps what a start has found, before it erases the bytes behind the end of the log.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::cut::{Aside, put_aside};
use crate::commit_log::folders::LogFolders;
use crate::commit_log::scanner::LONGEST_RECORD;
use crate::config::StoreConfig;
use crate::damage::DamageList;
use crate::damage::list::DamageState;
use crate::epochs::Epochs;
use crate::error::StoreError;
use crate::io::Disk;
use crate::recovery::scan::{Scan, Scanned};
use crate::recovery::tail::Torn;

pub(super) fn has_replicas(epochs: &Epochs) -> bool {
    epochs.content().is_some_and(|own| !own.epochs.is_empty())
}

/// A lone broker raises the alarm. A member of a set gets files of zeros, which are then repaired like any other damage.
pub(super) fn note_lost_start(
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
        let (root, nothing) = (&config.store_path_root_dir, lost.start..lost.start);
        return put_aside(disk, root, &Arc::default(), nothing, Aside::LostStart).map(drop);
    }
    let (folders, size) = (LogFolders::of(config), config.mapped_file_size_commit_log);
    let path_of = |base| folders.path_for_new_file(disk, base, size as i64);
    for path in lost.step_by(size as usize).filter_map(path_of) {
        // They take no room yet, because somebody may have deleted the files to free a full disk.
        disk.create(&path)
            .and_then(|file| file.set_len(size))
            .map_err(|error| StoreError::io(&path, "create", error))?;
    }
    Ok(())
}

/// Lists the holes, copies the records behind the end to `cut/`, and raises the alarm if the log is shorter than it may be.
pub(super) fn note_findings(
    disk: &dyn Disk,
    scan: &Scan<'_>,
    scanned: &Scanned,
    damage: &DamageList,
    epochs: &Epochs,
) -> Result<(), StoreError> {
    let (end, remains) = (scanned.report.end.get(), scanned.remains);
    let has_replicas = has_replicas(epochs);
    let lost_end = lost_end(scan, scanned, damage);
    let cuts_sound_tail = remains.is_tail && remains.records_end.is_some();
    let lost_for_good = lost_end.as_ref().filter(|_| !has_replicas);
    if let Some(lost) = lost_for_good {
        refuse_unreadable_end(scan, lost)?;
    }
    if (cuts_sound_tail || lost_for_good.is_some())
        && epochs.content().is_some_and(|own| own.intact)
    {
        epochs.update(|own| own.intact = false)?;
    }

    let root = &scan.config.store_path_root_dir;
    let copy_as = |aside| {
        put_aside(
            disk,
            root,
            &scan.files,
            end..remains.records_end.unwrap_or(end),
            aside,
        )
    };
    if lost_for_good.is_some() || cuts_sound_tail && matches!(scan.tail.torn, Torn::ZerosFrom(_)) {
        let copy = copy_as(Aside::Stranded)?;
        tracing::error!(end, copy = %copy.display(), "the log is shorter than it was");
    } else if remains.records_end.is_some() {
        match copy_as(Aside::Plain) {
            Ok(copy) => {
                tracing::warn!(end, copy = %copy.display(), "the records behind the end of the log are put aside")
            }
            // They were not flushed, so the power cut might as well have taken them. Or a member has them.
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

/// What the log is known to have had behind its present end, without its tail and without what a slave cuts on purpose.
fn lost_end(scan: &Scan<'_>, scanned: &Scanned, damage: &DamageList) -> Option<Range<i64>> {
    // RocketMQ moves the end of a log back, and leaves the records behind it.
    scan.checkpoint.flushed_offset?;
    let remains = scanned.remains;
    let seen_end = remains.records_end.filter(|_| !remains.is_tail);
    let listed_end = damage.undecided().last().map(|part| part.log_range().end);
    let former_end = scan
        .tail
        .safe_offset
        .max(seen_end.max(listed_end).unwrap_or(0));
    let lost = scanned.report.end.get()..former_end.min(scan.end_at_most);
    (!lost.is_empty() && !scan.files.is_empty()).then_some(lost)
}

/// A read error may pass, whereas a cut is final.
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
            "{error}, in the last messages of the log. Check the disk. To go on without what cannot be read, replace the file by a \
             copy that `dd bs=4096 conv=noerror,sync` has made"
        );
        StoreError::io(&file.path, "read", io::Error::other(remedy))
    })
}
