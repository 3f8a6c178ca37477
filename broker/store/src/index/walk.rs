//! Reads and checks all entries of a key-index file in order, for tools that read a store without opening it. In the
//! file, each hash slot points to a *chain* of entries, newest first. A file does not state its numbers of slots and
//! entries (its *geometry*), so this module can also infer them.

use std::path::{Path, PathBuf};

use super::layout::{ENTRY_LEN, Entry, Geometry, HEADER_LEN, Header, SLOT_LEN};
use crate::error::StoreError;

/// Number of entries read at a time.
const ENTRIES_PER_READ: u32 = 1_000;
/// Number of entries that are checked to find out the sizes of a file.
const GEOMETRY_SAMPLE_ENTRIES: u32 = 256;

/// An index entry with its number in the file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NumberedEntry {
    pub(crate) number: u32,
    pub(crate) key_hash: i32,
    pub(crate) physical: i64,
}

/// Reads a part of a file: path, offset, maximum length.
pub(crate) type ReadFn<'a> = &'a dyn Fn(&Path, u64, usize) -> Result<Vec<u8>, StoreError>;

/// Reads the entries that the header counts.
#[derive(Debug)]
pub(crate) struct IndexEntries {
    path: PathBuf,
    geometry: Geometry,
    header: Header,
    next: u32,
    block: Vec<u8>,
    block_from: u32,
    /// The newest entry of each chain, among those read so far.
    heads: Vec<u32>,
    problem: Option<String>,
}

impl IndexEntries {
    pub(crate) fn new(path: PathBuf, head: &[u8], (slots, entries): (u32, u32)) -> Self {
        let geometry = Geometry {
            slots: slots.max(1),
            entries: entries.max(2),
        };
        let (header, problem) = match head.first_chunk::<HEADER_LEN>() {
            Some(head) => (Header::decode(head, geometry), None),
            None => (Header::following(0, 0), Some("no header".to_owned())),
        };
        Self {
            path,
            geometry,
            header,
            next: 1,
            block: Vec::new(),
            block_from: 1,
            heads: Vec::new(),
            problem,
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// The next entry; `None` at the end.
    pub(crate) fn next(&mut self, read: ReadFn<'_>) -> Result<Option<NumberedEntry>, StoreError> {
        if self.next >= self.header.count {
            return Ok(None);
        }
        let at = |this: &Self| (this.next - this.block_from) as usize * ENTRY_LEN;
        if self.block.get(at(self)..at(self) + ENTRY_LEN).is_none() {
            let count = ENTRIES_PER_READ.min(self.header.count - self.next);
            self.block_from = self.next;
            self.block = read(
                &self.path,
                self.geometry.entry_at(self.next),
                count as usize * ENTRY_LEN,
            )?;
        }
        let Some(bytes) = self
            .block
            .get(at(self)..)
            .and_then(|rest| rest.first_chunk::<ENTRY_LEN>())
        else {
            self.problem
                .get_or_insert_with(|| format!("it ends before entry {}", self.next));
            return Ok(None);
        };
        let (entry, number) = (Entry::decode(bytes), self.next);
        self.next += 1;
        if self.heads.is_empty() {
            self.heads = vec![0; self.geometry.slots as usize];
        }
        let head = self
            .heads
            .get_mut(self.geometry.slot_of(entry.key_hash) as usize);
        if let Some(head) = head {
            if entry.key_hash < 0 || u32::try_from(entry.previous) != Ok(*head) {
                self.problem.get_or_insert_with(|| {
                    format!(
                        "entry {number} follows {} in its chain, not {head}",
                        entry.previous
                    )
                });
            }
            *head = number;
        }
        Ok(Some(NumberedEntry {
            number,
            key_hash: entry.key_hash,
            physical: entry.physical,
        }))
    }

    /// Called after the last entry. Returns what is wrong inside the file, if anything. With `slots`, the slots are
    /// checked too.
    pub(crate) fn finish(
        &mut self,
        slots: bool,
        read: ReadFn<'_>,
    ) -> Result<Option<String>, StoreError> {
        if self.problem.is_none() && slots && !self.heads.is_empty() {
            let mut slot = 0;
            while slot < self.geometry.slots {
                let len = (self.geometry.slots - slot) as usize * SLOT_LEN as usize;
                let bytes = read(&self.path, self.geometry.slot_at(slot), len)?;
                if bytes.len() < SLOT_LEN as usize {
                    break;
                }
                for value in bytes.as_chunks::<4>().0 {
                    let head = self.heads.get(slot as usize).copied().unwrap_or(0);
                    if u32::from_be_bytes(*value) != head && self.problem.is_none() {
                        let actual = u32::from_be_bytes(*value);
                        self.problem = Some(format!(
                            "slot {slot} says {actual}, its chain ends at {head}"
                        ));
                    }
                    slot += 1;
                }
            }
        }
        self.heads = Vec::new();
        Ok(self.problem.take())
    }
}

/// RocketMQ's default numbers of slots and entries.
const DEFAULT_SIZES: (u32, u32) = (5_000_000, 20_000_000);
/// Longer files are only compared with the default geometry.
const MAX_INFERENCE_FILE_LEN: u64 = 256 << 20;

/// Length of a file with these numbers of slots and entries.
pub(crate) fn index_len((slots, entries): (u32, u32)) -> u64 {
    Geometry { slots, entries }.file_len()
}

/// The numbers of slots and entries of a file with this length; `None` if they cannot be determined.
pub(crate) fn find_index_sizes(
    len: u64,
    read: impl FnOnce() -> Option<Vec<u8>>,
) -> Option<(u32, u32)> {
    if len == index_len(DEFAULT_SIZES) {
        return Some(DEFAULT_SIZES);
    }
    (len <= MAX_INFERENCE_FILE_LEN)
        .then(|| infer_geometry(&read()?))
        .flatten()
}

/// Finds the numbers of slots and entries with which header, slots and entries of a file are consistent. `None` for a
/// file without entries.
///
/// Tries each split of the file's length into slots and entries, fewest entries first. That order matters. With too few
/// entries, the last entry is looked up in the zeroed rest of the file, so the guess is rejected at once. With too
/// many, an earlier entry is read instead, which could pass if it is another key of the same record.
fn infer_geometry(bytes: &[u8]) -> Option<(u32, u32)> {
    let head: &[u8; HEADER_LEN] = bytes.first_chunk()?;
    let after_header = (bytes.len() - HEADER_LEN) as u64;
    let with_entries = |entries: u32| {
        let rest = after_header.checked_sub(ENTRY_LEN as u64 * u64::from(entries))?;
        let slots = u32::try_from(rest / SLOT_LEN).ok()?;
        (slots > 0 && rest.is_multiple_of(SLOT_LEN)).then_some(Geometry { slots, entries })
    };
    let unlimited = Geometry {
        slots: 1,
        entries: u32::MAX,
    };
    let header = Header::decode(head, unlimited);
    (header.count..)
        .map_while(with_entries)
        .find(|geometry| is_consistent(bytes, &header, *geometry))
        .map(|geometry| (geometry.slots, geometry.entries))
}

/// Whether the file makes sense with this geometry: its last entry matches the header, and its first entries are in log
/// order and have plausible links and slots.
fn is_consistent(bytes: &[u8], header: &Header, geometry: Geometry) -> bool {
    let entry = |number: u32| {
        let at = usize::try_from(geometry.entry_at(number)).ok()?;
        bytes
            .get(at..)
            .and_then(|rest| rest.first_chunk())
            .map(Entry::decode)
    };
    let slot_of = |entry: &Entry| {
        let at = usize::try_from(geometry.slot_at(geometry.slot_of(entry.key_hash))).ok()?;
        bytes
            .get(at..)
            .and_then(|rest| rest.first_chunk())
            .map(|value| u32::from_be_bytes(*value))
    };
    // An unused entry is all zeros, so it seems to belong to the first record of the log.
    let is_last =
        |entry: Entry| entry.physical == header.end_physical && entry.encode() != [0; ENTRY_LEN];
    if header.count < 2 || !entry(header.count - 1).is_some_and(is_last) {
        return false;
    }
    let mut before = i64::MIN;
    (1..header.count.min(GEOMETRY_SAMPLE_ENTRIES)).all(|number| {
        let Some(entry) = entry(number) else {
            return false;
        };
        let forward = entry.physical >= before && entry.physical <= header.end_physical;
        before = entry.physical;
        // Chains start with the newest entry, so the slot contains this entry or a later one.
        forward
            && entry.key_hash >= 0
            && u32::try_from(entry.previous).is_ok_and(|previous| previous < number)
            && slot_of(&entry).is_some_and(|newest| newest >= number && newest < header.count)
    })
}
