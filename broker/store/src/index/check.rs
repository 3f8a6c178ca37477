//! Finds damage in the index of an open store: keys of the log that it lacks, and chains that do not lead to all entries.

use std::collections::HashMap;
use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;

use super::file::IndexFile;
use super::key::Key;
use super::layout::{ENTRY_LEN, Entry, Header, SLOT_LEN};
use super::slots::PAGE;
use super::table::Index;
use crate::error::StoreError;

/// Entries that are read at once.
const BLOCK: u32 = 1024;

/// Whether an error shows that the disk has lost a file or a part of it.
pub(super) fn is_loss(error: &StoreError) -> bool {
    matches!(error, StoreError::Io { operation, source, .. } if *operation == "read" || source.kind() == ErrorKind::NotFound)
}

/// Store times of keys, by log offset and hash.
type Wanted = HashMap<(i64, i32), i64>;

impl Index {
    /// The log offset of the first of these keys, which are in log order, that has no sound entry.
    pub(crate) fn first_missing(&self, keys: &[Key]) -> Result<Option<i64>, StoreError> {
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
            return Ok(None);
        };
        let stretch = first.place.physical..last.place.physical + 1;
        let mut wanted: Wanted = keys
            .iter()
            .map(|key| ((key.place.physical, key.hash), key.timestamp))
            .collect();
        let files = self.files.read().clone();
        for file in files {
            match remove_found(&file, &stretch, &mut wanted) {
                Err(error) if is_loss(&error) => {
                    tracing::warn!(%error, "an index file cannot be read")
                }
                searched => searched?,
            }
        }
        Ok(wanted.into_keys().map(|(physical, _)| physical).min())
    }

    /// A check for each file whose last record lies in this stretch of the log.
    pub(crate) fn chain_checks(&self, stretch: &Range<i64>) -> Vec<ChainCheck> {
        let files = self.files.read().clone();
        let checks = files.into_iter().map(|file| ChainCheck {
            header: file.header(),
            file,
            next_entry: 1,
            next_page: 0,
            heads: Vec::new(),
        });
        checks
            .filter(|check| check.header.count > 1 && stretch.contains(&check.end_physical()))
            .collect()
    }
}

/// Takes the keys out of `wanted` that have a sound entry in this file.
fn remove_found(
    file: &IndexFile,
    stretch: &Range<i64>,
    wanted: &mut Wanted,
) -> Result<(), StoreError> {
    let header = file.header();
    if header.end_physical < stretch.start || header.begin_physical >= stretch.end {
        return Ok(());
    }
    let (mut low, mut high) = (1, header.count);
    while high - low > BLOCK {
        let middle = low.midpoint(high);
        match file.entries(middle..middle + 1)?.pop() {
            Some(entry) if entry.physical < stretch.start => low = middle + 1,
            _ => high = middle,
        }
    }
    for first in (low..header.count).step_by(BLOCK as usize) {
        for (number, entry) in (first..).zip(file.entries(first..header.count.min(first + BLOCK))?)
        {
            if entry.physical >= stretch.end {
                return Ok(());
            }
            let key = (entry.physical, entry.key_hash);
            if wanted
                .get(&key)
                .is_some_and(|timestamp| has_time(&header, number, &entry, *timestamp))
            {
                wanted.remove(&key);
            }
        }
    }
    Ok(())
}

/// Whether the times by which a query chooses files and entries are those of the entry's record.
fn has_time(header: &Header, number: u32, entry: &Entry, timestamp: i64) -> bool {
    let is_right = match number {
        // Its seconds count from the end of the previous file, which may be gone.
        1 => header.begin_timestamp == timestamp && entry.seconds >= 0,
        _ => entry.seconds == header.seconds_until(timestamp),
    };
    is_right && (number + 1 < header.count || header.end_timestamp == timestamp)
}

/// What is known about the chains of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Chains {
    SoundSoFar,
    Sound,
    Broken,
}

/// Reads a file piece by piece: each entry has to follow the one before it in its slot, and each slot has to name its last entry.
#[derive(Debug)]
pub(crate) struct ChainCheck {
    file: Arc<IndexFile>,
    /// As it was at the beginning. Later entries are left to the next check.
    header: Header,
    next_entry: u32,
    next_page: usize,
    /// The newest entry of each slot, among those read so far.
    heads: Vec<u32>,
}

impl ChainCheck {
    /// The log offset of the file's last record.
    pub(crate) fn end_physical(&self) -> i64 {
        self.header.end_physical
    }

    /// Reads the next piece, and adds its length to `read_bytes`.
    pub(crate) fn advance(&mut self, read_bytes: &mut u64) -> Result<Chains, StoreError> {
        if self.heads.is_empty() {
            self.heads = vec![0; self.file.geometry.slots as usize];
        }
        let checked = match self.next_entry < self.header.count {
            true => self.check_entries(read_bytes),
            false => self.check_slots(read_bytes),
        };
        match checked {
            Err(error) if is_loss(&error) => Ok(Chains::Broken),
            checked => checked,
        }
    }

    fn check_entries(&mut self, read_bytes: &mut u64) -> Result<Chains, StoreError> {
        let end = self.header.count.min(self.next_entry + BLOCK);
        for entry in self.file.entries(self.next_entry..end)? {
            let head = &mut self.heads[self.file.geometry.slot_of(entry.key_hash) as usize];
            if u32::try_from(entry.previous) != Ok(*head) {
                return Ok(Chains::Broken);
            }
            *head = self.next_entry;
            self.next_entry += 1;
            *read_bytes += ENTRY_LEN as u64;
        }
        Ok(Chains::SoundSoFar)
    }

    fn check_slots(&mut self, read_bytes: &mut u64) -> Result<Chains, StoreError> {
        let Some(heads) = self.heads.chunks(PAGE).nth(self.next_page) else {
            return Ok(Chains::Sound);
        };
        let slots = self.file.slot_page(self.next_page)?;
        self.next_page += 1;
        *read_bytes += heads.len() as u64 * SLOT_LEN;
        let newer = self.header.count..self.file.header().count;
        let is_sound = heads
            .iter()
            .zip(slots.iter())
            .all(|(head, slot)| slot == head || newer.contains(slot));
        Ok(if is_sound {
            Chains::SoundSoFar
        } else {
            Chains::Broken
        })
    }
}
