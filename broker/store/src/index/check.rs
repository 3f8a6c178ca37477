//! Finds damage in the key index of an open store, for the scrub: keys of the log that the index lacks, and chains that
//! do not reach all entries.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;

use super::file::IndexFile;
use super::key::Key;
use super::layout::{ENTRY_LEN, Entry, Header, SLOT_LEN};
use super::slots::SLOTS_PER_PAGE;
use super::table::Index;
use crate::error::StoreError;

const ENTRIES_PER_READ: u32 = 1024;
/// The number of a file's first entry. In a slot or a link, 0 means no entry.
const FIRST_ENTRY: u32 = 1;
const NO_HEADS: [u32; SLOTS_PER_PAGE] = [0; _];

/// Whether an error means that a file is missing, or that a part of it cannot be read.
pub(super) fn is_data_loss(error: &StoreError) -> bool {
    matches!(
        error,
        StoreError::Io { operation, source, .. }
            if *operation == "read" || source.kind() == ErrorKind::NotFound
    )
}

/// The keys that the index should have. Maps `(log offset, key hash)` to the record's store time.
type ExpectedKeys = HashMap<(i64, i32), i64>;

impl Index {
    /// The log offset of the first key that has no correct entry in the index. `keys` must be in log order.
    pub(crate) fn first_missing(&self, keys: &[Key]) -> Result<Option<i64>, StoreError> {
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
            return Ok(None);
        };
        let log_range = first.position.log_offset..last.position.log_offset + 1;
        let mut expected: ExpectedKeys = keys
            .iter()
            .map(|key| ((key.position.log_offset, key.hash), key.timestamp))
            .collect();
        let files = self.files.read().clone();
        for file in files {
            match remove_found(&file, &log_range, &mut expected) {
                Err(error) if is_data_loss(&error) => {
                    tracing::warn!(%error, "an index file cannot be read")
                }
                searched => searched?,
            }
        }
        Ok(expected.into_keys().map(|(log_offset, _)| log_offset).min())
    }

    /// A check for each file whose last record lies in this range of the log.
    pub(crate) fn chain_checks(&self, log_range: &Range<i64>) -> Vec<ChainCheck> {
        let files = self.files.read().clone();
        let checks = files.into_iter().map(|file| ChainCheck {
            header: file.header(),
            file,
            next_entry: FIRST_ENTRY,
            next_slot_page: 0,
            heads: Vec::new(),
        });
        checks
            .filter(|check| {
                let has_entries = check.header.next_entry > FIRST_ENTRY;
                has_entries && log_range.contains(&check.end_physical())
            })
            .collect()
    }
}

/// Removes the keys that have a correct entry in this file from `expected`.
fn remove_found(
    file: &IndexFile,
    log_range: &Range<i64>,
    expected: &mut ExpectedKeys,
) -> Result<(), StoreError> {
    let header = file.header();
    if header.end_physical < log_range.start || header.begin_physical >= log_range.end {
        return Ok(());
    }
    // Entries are in log order. Bisect until the start of the range is at most one read away.
    let (mut low, mut high) = (FIRST_ENTRY, header.next_entry);
    while high - low > ENTRIES_PER_READ {
        let middle = low.midpoint(high);
        match file.entries(middle..middle + 1)?.pop() {
            Some(entry) if entry.physical < log_range.start => low = middle + 1,
            _ => high = middle,
        }
    }
    for first in (low..header.next_entry).step_by(ENTRIES_PER_READ as usize) {
        for (number, entry) in
            (first..).zip(file.entries(first..header.next_entry.min(first + ENTRIES_PER_READ))?)
        {
            if entry.physical >= log_range.end {
                return Ok(());
            }
            let key = (entry.physical, entry.key_hash);
            if expected
                .get(&key)
                .is_some_and(|timestamp| timestamps_match(&header, number, &entry, *timestamp))
            {
                expected.remove(&key);
            }
        }
    }
    Ok(())
}

/// Whether the times in an entry and in the header agree with the record's store time. Queries select files and entries
/// by these times.
fn timestamps_match(header: &Header, number: u32, entry: &Entry, timestamp: i64) -> bool {
    let is_entry_time_right = match number {
        // The first entry sets the begin time. Its own seconds cannot be verified, because they count from the end time
        // of the previous file, which may have been deleted.
        FIRST_ENTRY => header.begin_timestamp == timestamp && entry.seconds >= 0,
        _ => entry.seconds == header.seconds_since_begin(timestamp),
    };
    let has_later_entry = number + 1 < header.next_entry;
    is_entry_time_right && (has_later_entry || header.end_timestamp == timestamp)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChainStatus {
    IntactSoFar,
    Intact,
    Broken,
}

/// An incremental check of one file: each entry must link to the previous entry of its slot, and each slot must point
/// to its last entry.
#[derive(Debug)]
pub(crate) struct ChainCheck {
    file: Arc<IndexFile>,
    /// The header when the check started. Later entries are left to the next check.
    header: Header,
    next_entry: u32,
    next_slot_page: usize,
    /// The newest entry of each slot, among those read so far. All slots take 20 MB by default, so a page of them exists
    /// only once an entry needs it.
    heads: Vec<Option<Box<[u32; SLOTS_PER_PAGE]>>>,
}

impl ChainCheck {
    pub(crate) fn end_physical(&self) -> i64 {
        self.header.end_physical
    }

    /// Checks the next batch of entries or, once all are read, the next page of slots. Adds the bytes read to
    /// `read_bytes`.
    pub(crate) fn advance(&mut self, read_bytes: &mut u64) -> Result<ChainStatus, StoreError> {
        if self.heads.is_empty() {
            self.heads = vec![None; (self.file.geometry.slots as usize).div_ceil(SLOTS_PER_PAGE)];
        }
        let checked = match self.next_entry < self.header.next_entry {
            true => self.check_entries(read_bytes),
            false => self.check_slots(read_bytes),
        };
        match checked {
            Err(error) if is_data_loss(&error) => Ok(ChainStatus::Broken),
            checked => checked,
        }
    }

    fn check_entries(&mut self, read_bytes: &mut u64) -> Result<ChainStatus, StoreError> {
        let end = self
            .header
            .next_entry
            .min(self.next_entry + ENTRIES_PER_READ);
        for entry in self.file.entries(self.next_entry..end)? {
            let slot = self.file.geometry.slot_of(entry.key_hash) as usize;
            let page = self.heads[slot / SLOTS_PER_PAGE].get_or_insert_with(|| Box::new(NO_HEADS));
            let head = &mut page[slot % SLOTS_PER_PAGE];
            if u32::try_from(entry.previous) != Ok(*head) {
                return Ok(ChainStatus::Broken);
            }
            *head = self.next_entry;
            self.next_entry += 1;
            *read_bytes += ENTRY_LEN as u64;
        }
        Ok(ChainStatus::IntactSoFar)
    }

    fn check_slots(&mut self, read_bytes: &mut u64) -> Result<ChainStatus, StoreError> {
        let Some(page) = self.heads.get(self.next_slot_page) else {
            return Ok(ChainStatus::Intact);
        };
        // The last page may reach beyond the slots.
        let slots_left = self.file.geometry.slots as usize - self.next_slot_page * SLOTS_PER_PAGE;
        let heads = &page.as_deref().unwrap_or(&NO_HEADS)[..slots_left.min(SLOTS_PER_PAGE)];
        let slots = self.file.slot_page(self.next_slot_page)?;
        self.next_slot_page += 1;
        *read_bytes += heads.len() as u64 * SLOT_LEN;
        // A slot may also point to an entry that was added after the check started.
        let added_since_start = self.header.next_entry..self.file.header().next_entry;
        let is_intact = slots.starts_with(heads)
            || heads
                .iter()
                .zip(slots.iter())
                .all(|(head, slot)| slot == head || added_since_start.contains(slot));
        Ok(if is_intact {
            ChainStatus::IntactSoFar
        } else {
            ChainStatus::Broken
        })
    }
}
