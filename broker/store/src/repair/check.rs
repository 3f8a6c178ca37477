//! Finds and repairs damage in the commit log of an open store. Recovery checks only the last files, and a disk can
//! lose data at any time. For each part in the `DamageList`, the broker fetches intact bytes from another member of its
//! set and calls `repair`. If it gets none, it calls `give_up`.
//!
//! What `repair` and `give_up` do depends on when the part was found:
//!
//! - While the store was open (`Waiting`). The consume queues have entries for its records, so it is repaired in place.
//!   If given up, it becomes `Skipped`, and is tried again after a restart.
//! - By recovery (`Unrepaired`). The queues were built without it, so a repair takes effect only when the store is
//!   reopened. If given up, it becomes `GivenUp`, which is final.
//! - By recovery, which truncated the log there (`LostEnd`). If given up, it is removed from the list, and a file is
//!   created in `cut/` for the health check to report.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use minimq_protocol::message::RecordRef;

use crate::commit_log::CommitLog;
use crate::commit_log::file::ReadFrom;
use crate::commit_log::resync::RecordSearch;
use crate::commit_log::scanner::LONGEST_RECORD;
use crate::damage::list::{DamageState, DamagedPart};
use crate::error::StoreError;
use crate::log_check::{check_records, read_handles};
use crate::patch::Patch;
use crate::store::Store;

pub(crate) fn check_log(
    store: &Store,
    range: Range<i64>,
    read_from: ReadFrom,
    visit: &mut dyn FnMut(&RecordRef<'_>) -> Result<(), StoreError>,
) -> Result<i64, StoreError> {
    check_records(
        store.log(),
        store.log_store().damage(),
        store.queues(),
        range,
        read_from,
        visit,
    )
}

/// Adds the damaged parts in `range` to the `DamageList`. The range need not start at a record boundary.
///
/// # Errors
/// When a queue cannot be read.
pub fn find_damage(store: &Store, range: Range<i64>) -> Result<(), StoreError> {
    let log = store.log();
    let range = range.start..range.end.min(log.max_offset().get());
    // Only a scan from the start of the file is certain to find the real record boundaries. That may take long, so skip
    // it if a quick check near the range finds only intact records.
    let file_start = range.start - range.start % log.file_size();
    let search_from = range.start - LONGEST_RECORD as i64;
    if search_from > file_start {
        let mut search = RecordSearch::new(&Arc::new(log.files_in(search_from, range.end)));
        let accept_any = |_: &RecordRef<'_>| true;
        // Quick check: an unbroken run of records leads from before the range to its end, within one file.
        if let Some(first) = search.next_record(search_from..range.start + 1, accept_any)?
            && range.end <= file_start + log.file_size()
            && search.find_chain_break(first.start..range.end)?.is_none()
        {
            return Ok(());
        }
    }
    check_log(store, file_start..range.end, ReadFrom::Cache, &mut |_| {
        Ok(())
    })
    .map(drop)
}

/// Checks the log at the offsets where readers have found no intact record.
///
/// # Errors
/// When a queue cannot be read.
pub fn check_reports(store: &Store) -> Result<(), StoreError> {
    // The offsets ascend. Scan up to each from a known record boundary: the start of its file, or the end of the
    // previous scan.
    let mut checked_to = 0;
    for at in store.log_store().damage().take_reports() {
        let from = checked_to.max(at - at % store.log().file_size());
        checked_to = check_log(store, from..at + 1, ReadFrom::Cache, &mut |_| Ok(()))?;
    }
    // A reader may have read a block just before a repair, and cached its damaged bytes afterwards.
    store.reader().invalidate_block_cache();
    Ok(())
}

/// The bytes of a range in one file, with zeros for those that cannot be read.
///
/// # Errors
/// When the file cannot be opened.
pub fn read_or_zeros(log: &CommitLog, range: Range<i64>) -> Result<Bytes, StoreError> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    if let Some(file) = log.file_at(range.start) {
        file.read_or_zeros(range.start, &mut bytes)?;
    }
    Ok(bytes.into())
}

/// Writes intact records over all or some of a damaged part. A part that recovery found stays listed until the store is
/// reopened.
pub fn repair(store: &Store, part: &DamagedPart, patch: &Patch) -> Result<(), StoreError> {
    let log_range = patch.log_range();
    let files = store.log().files_in(log_range.start, log_range.end);
    patch.write_to(&files)?;
    store.reader().invalidate_block_cache();
    // Verify the copy on disk, bypassing the page cache.
    if part.state == DamageState::Waiting {
        let mut search = RecordSearch::new(&read_handles(&files, ReadFrom::Disk));
        if search.find_chain_break(log_range.clone())?.is_some() {
            let reason = format!(
                "a copy was written at offset {}, but cannot be read back: check the disk",
                log_range.start
            );
            return Err(StoreError::io(
                "the log",
                "repair",
                std::io::Error::other(reason),
            ));
        }
        store.log_store().damage().remove(&log_range);
    }
    Ok(())
}

/// Abandons the repair of a damaged part, so that consumers skip its messages.
///
/// # Errors
/// When the decision cannot be written to disk.
pub fn give_up(store: &Store, part: &DamagedPart) -> Result<(), StoreError> {
    let (damage, log_range) = (store.log_store().damage(), part.log_range());
    tracing::error!(
        "the log is damaged from offset {} to {}, and no other broker has sent a sound copy: consumers skip the \
         messages there",
        log_range.start,
        log_range.end
    );
    match part.state {
        DamageState::Waiting | DamageState::Skipped => damage.set_state(part, DamageState::Skipped),
        DamageState::Unrepaired | DamageState::GivenUp => {
            damage.set_state(part, DamageState::GivenUp)
        }
        DamageState::LostEnd => {
            store.log_store().record_lost_end(log_range.start)?;
            damage.remove(&log_range);
        }
    }
    damage.save()
}

/// A warning for the operator if somebody has deleted a file of the open log. That file remains usable only while the
/// store keeps it open.
#[must_use]
pub fn deleted_log_file(store: &Store) -> Option<String> {
    let log = store.log();
    let is_missing = |path: &Path| !log.disk.exists(path);
    let (path, start, _) = log
        .file_list()
        .into_iter()
        .rfind(|(path, ..)| is_missing(path))?;
    // Retention deletes the oldest file just before it removes the file from the list, so an expired file needs no
    // warning.
    let has_expired = start.get() < store.log_store().checkpoint().log_start();
    (!has_expired).then(|| {
        format!(
            "{} was deleted, and this broker has its messages at most until it stops. Restart it if another member of \
             its set is in sync. Otherwise stop the producers, run `mqadmin backup`, and restore that",
            path.display()
        )
    })
}
