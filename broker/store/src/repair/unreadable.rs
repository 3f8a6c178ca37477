//! Records that a reader has found damaged. A start checks only the last files of the log, and a disk can
//! lose data at any time.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use minimq_protocol::message::RecordRef;
use parking_lot::Mutex;

use super::sound::next_sound_record;
use crate::commit_log::scanner::{LogScanner, Step};
use crate::damage::{DamagedRange, DamagedRecord};
use crate::error::StoreError;
use crate::mend::Patch;
use crate::offset::PhysicalOffset;
use crate::store::Store;

/// At most so many records are noted. Readers that wait report the others again.
const MOST_NOTED: usize = 1024;

/// The reports of readers.
#[derive(Debug, Default)]
pub struct Unreadable {
    readers_wait: AtomicBool,
    /// The length of each record by log offset, if a queue has stated one.
    records: Mutex<BTreeMap<i64, Option<usize>>>,
}

impl Unreadable {
    /// From now on readers get an error for such a record until it is repaired or given up. Otherwise they skip it.
    pub fn let_readers_wait(&self) {
        self.readers_wait.store(true, Ordering::Relaxed);
    }

    /// Whether no record is noted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records.lock().is_empty()
    }

    /// Notes a record. Fails if the reader has to wait for it.
    pub(crate) fn report(&self, at: i64, len: usize) -> Result<(), StoreError> {
        let mut records = self.records.lock();
        if records.len() < MOST_NOTED {
            records.insert(at, Some(len));
        }
        if !self.readers_wait.load(Ordering::Relaxed) {
            return Ok(());
        }
        let reason = format!(
            "the record at offset {at} is damaged, and the broker asks the other members of its set for a copy. Try again; if \
             this lasts, run `mqadmin clusterDiagnose`"
        );
        Err(StoreError::io("the log", "read", io::Error::other(reason)))
    }
}

/// Checks the records that begin in a range of the log, and notes the first damage. Returns whether it has found new damage.
///
/// # Errors
/// When the disk fails.
pub fn check_log(store: &Store, range: Range<i64>) -> Result<bool, StoreError> {
    let log = store.log();
    let first_damage = |from: i64| {
        let mut scanner = LogScanner::checking(Arc::clone(log), from);
        while scanner.position() < range.end && !log.is_hot(PhysicalOffset(scanner.position())) {
            let at = scanner.position();
            match scanner.step(log.max_offset().get())? {
                Step::Record(_) | Step::EndOfFile => {}
                Step::CaughtUp => break,
                _ if store.log_store().damage().contains(PhysicalOffset(at)) => {
                    scanner.seek(next_sound_record(log, at + 1)?);
                }
                _ => return Ok(Some(at)),
            }
        }
        Ok::<_, StoreError>(None)
    };
    // A body can contain what looks like a record, so only a scan from the start of the file is certain. But that may be long.
    let file_start = range.start - range.start % log.file_size();
    let is_far = range.start - file_start > range.end - range.start;
    if is_far && first_damage(next_sound_record(log, range.start)?)?.is_none() {
        return Ok(false);
    }
    let Some(at) = first_damage(file_start)? else {
        return Ok(false);
    };
    store.reader().unreadable.records.lock().insert(at, None);
    Ok(true)
}

/// The damaged parts that begin at the noted records. Forgets the records that were repaired, given up or deleted.
///
/// # Errors
/// When the disk fails.
pub fn unreadable_parts(store: &Store) -> Result<Vec<DamagedRange>, StoreError> {
    let noted = &store.reader().unreadable.records;
    let records = noted.lock().clone();
    let mut parts: Vec<DamagedRange> = Vec::new();
    for (at, len) in records {
        if parts.last().is_some_and(|part| at < part.to.get()) {
            continue;
        }
        match damage_at(store, at, len)? {
            Some(part) => parts.push(part),
            None => _ = noted.lock().remove(&at),
        }
    }
    // A reader may have kept a block that it read just before a repair.
    store.reader().forget_blocks();
    Ok(parts)
}

fn damage_at(
    store: &Store,
    at: i64,
    len: Option<usize>,
) -> Result<Option<DamagedRange>, StoreError> {
    let (log, from) = (store.log(), PhysicalOffset(at));
    if from < log.min_offset() || store.log_store().damage().contains(from) {
        return Ok(None);
    }
    let mut scanner = LogScanner::checking(Arc::clone(log), at);
    let (record, reason) = match scanner.step(log.max_offset().get())? {
        Step::Record(record) if len.is_none_or(|len| len == record.size()) => return Ok(None),
        Step::EndOfFile if len.is_none() => return Ok(None),
        Step::Record(record) => (Some(record), "its queue states another length".into()),
        Step::Damaged { record, reason, .. } => (record, reason),
        Step::Nothing { reason, .. } => (None, reason),
        Step::EndOfFile | Step::CaughtUp => (None, "no record is where a queue says".into()),
    };
    Ok(Some(DamagedRange {
        from,
        to: PhysicalOffset(next_sound_record(log, at + 1)?),
        record: record.as_ref().map(DamagedRecord::of),
        reason,
    }))
}

/// Writes sound records over a part that [`unreadable_parts`] has returned.
///
/// # Errors
/// When the disk fails.
pub fn repair_unreadable(store: &Store, patch: &Patch) -> Result<(), StoreError> {
    let place = patch.place();
    patch.write_to(&store.log().files_in(place.start, place.end))?;
    store.reader().forget_blocks();
    Ok(())
}

/// Lets readers skip such a part, and lists it as damaged until the store is closed.
pub fn give_up_unreadable(store: &Store, part: DamagedRange) {
    store.log_store().damage().add(part);
}

/// The same for a damaged record that a slave is about to append at `at`.
pub fn list_as_damaged(store: &Store, at: PhysicalOffset, bytes: &[u8], reason: String) {
    store.log_store().damage().add(DamagedRange {
        from: at,
        to: at.plus(bytes.len() as i64),
        record: RecordRef::parse_slice(bytes)
            .ok()
            .as_ref()
            .map(DamagedRecord::of),
        reason,
    });
}
