//! Damage in the log of an open store. A start checks only the last files, and a disk can lose data at any time.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use minimq_protocol::message::RecordRef;

use crate::commit_log::CommitLog;
use crate::commit_log::file::ReadFrom;
use crate::commit_log::scanner::LONGEST_RECORD;
use crate::commit_log::sound::Search;
use crate::damage::list::{DamageState, DamagedPart};
use crate::error::StoreError;
use crate::log_check::{check_records, for_reading};
use crate::mend::Patch;
use crate::store::Store;

/// Runs [`check_records`] on the log of `store`.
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

/// Lists the damage in a range that may begin anywhere.
///
/// # Errors
/// When a queue cannot be read.
pub fn find_damage(store: &Store, range: Range<i64>) -> Result<(), StoreError> {
    let log = store.log();
    let range = range.start..range.end.min(log.max_offset().get());
    // Only a scan from the start of the file is certain to meet the real records. But that may be long, so it needs a suspicion.
    let file_start = range.start - range.start % log.file_size();
    let near = range.start - LONGEST_RECORD as i64;
    if near > file_start {
        let mut search = Search::new(&Arc::new(log.files_in(near, range.end)));
        if let Some(first) = search.next_record(near..range.start + 1, |_| true)?
            && range.end <= file_start + log.file_size()
            && search.break_of_chain(first.start..range.end)?.is_none()
        {
            return Ok(());
        }
    }
    check_log(store, file_start..range.end, ReadFrom::Cache, &mut |_| {
        Ok(())
    })
    .map(drop)
}

/// Checks the log where readers have found no sound record.
///
/// # Errors
/// When a queue cannot be read.
pub fn check_reports(store: &Store) -> Result<(), StoreError> {
    let mut checked = 0;
    for at in store.log_store().damage().take_reports() {
        let from = checked.max(at - at % store.log().file_size());
        checked = check_log(store, from..at + 1, ReadFrom::Cache, &mut |_| Ok(()))?;
    }
    // The reader may have kept a block that it read just before a repair.
    store.reader().invalidate_block_cache();
    Ok(())
}

/// The bytes of a range in one file, with zeros for those that cannot be read.
///
/// # Errors
/// When the file cannot be opened.
pub fn salvage(log: &CommitLog, range: Range<i64>) -> Result<Bytes, StoreError> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    if let Some(file) = log.file_at(range.start) {
        file.read_or_zeros(range.start, &mut bytes)?;
    }
    Ok(bytes.into())
}

/// Writes sound records over a damaged part, or over a stretch of it. A part that a start has found stays listed for the next start.
///
/// # Errors
/// When the disk fails.
pub fn repair(store: &Store, part: &DamagedPart, patch: &Patch) -> Result<(), StoreError> {
    let place = patch.place();
    let files = store.log().files_in(place.start, place.end);
    patch.write_to(&files)?;
    store.reader().invalidate_block_cache();
    if part.state == DamageState::Waiting {
        let mut search = Search::new(&for_reading(&files, ReadFrom::Disk));
        if search.break_of_chain(place.clone())?.is_some() {
            let reason = format!(
                "a copy was written at offset {}, but cannot be read back: check the disk",
                place.start
            );
            return Err(StoreError::io(
                "the log",
                "repair",
                std::io::Error::other(reason),
            ));
        }
        store.log_store().damage().remove(&place);
    }
    Ok(())
}

/// Goes on without a damaged part.
///
/// # Errors
/// When that cannot be noted.
pub fn give_up(store: &Store, part: &DamagedPart) -> Result<(), StoreError> {
    let (damage, place) = (store.log_store().damage(), part.log_range());
    tracing::error!(
        "the log is damaged from offset {} to {}, and no other broker has sent a sound copy: consumers skip the messages there",
        place.start,
        place.end
    );
    match part.state {
        DamageState::Waiting | DamageState::Skipped => damage.set_state(part, DamageState::Skipped),
        DamageState::Unrepaired | DamageState::GivenUp => {
            damage.set_state(part, DamageState::GivenUp)
        }
        DamageState::LostEnd => {
            store.log_store().record_lost_end(place.start)?;
            damage.remove(&place);
        }
    }
    damage.save()
}

/// What an operator has to know if somebody has deleted a file of the open log. The store reads and writes it while it has it open.
#[must_use]
pub fn deleted_log_file(store: &Store) -> Option<String> {
    let log = store.log();
    let is_missing = |path: &Path| !log.disk.exists(path);
    let (path, start, _) = log
        .file_list()
        .into_iter()
        .rfind(|(path, ..)| is_missing(path))?;
    // The cleaner deletes the oldest file just before it takes it off the list.
    let has_expired = start.get() < store.log_store().checkpoint().log_start();
    (!has_expired).then(|| {
        format!(
            "{} was deleted, and this broker has its messages at most until it stops. Restart it if another member of its set is in \
             sync. Otherwise stop the producers, run `mqadmin backup`, and restore that",
            path.display()
        )
    })
}
