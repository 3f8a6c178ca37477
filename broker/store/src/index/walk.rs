//! Reads and checks all entries of a key-index file in order, for tools that read a store without opening it.
//!
//! A file does not store its *geometry*, the numbers of its hash slots and entries, so this module can also infer them.

use std::path::{Path, PathBuf};

use super::layout::{ENTRY_LEN, Entry, Geometry, HEADER_LEN, Header, SLOT_LEN};
use crate::error::StoreError;

const ENTRIES_PER_READ: u32 = 1_000;
/// Number of entries that are checked to test a guessed geometry.
const GEOMETRY_SAMPLE_ENTRIES: u32 = 256;

#[derive(Clone, Copy, Debug)]
pub(crate) struct NumberedEntry {
    pub(crate) number: u32,
    pub(crate) key_hash: i32,
    pub(crate) physical: i64,
}

/// Reads a part of a file: path, offset, maximum length.
pub(crate) type ReadFn<'a> = &'a dyn Fn(&Path, u64, usize) -> Result<Vec<u8>, StoreError>;

/// Iterates over as many entries as the file's header states. Each entry must link to the previous entry of its slot. A
/// wrong link does not stop `next`, but `finish` reports it.
#[derive(Debug)]
pub(crate) struct IndexEntries {
    path: PathBuf,
    geometry: Geometry,
    header: Header,
    next_number: u32,
    buffer: Vec<u8>,
    first_buffered_number: u32,
    /// For each slot, the newest entry of its chain among those read so far.
    chain_heads: Vec<u32>,
    problem: Option<String>,
}

impl IndexEntries {
    pub(crate) fn new(path: PathBuf, header_bytes: &[u8], (slots, entries): (u32, u32)) -> Self {
        let geometry = Geometry {
            slots: slots.max(1),
            entries: entries.max(2),
        };
        let (header, problem) = match header_bytes.first_chunk::<HEADER_LEN>() {
            Some(head) => (Header::decode(head, geometry), None),
            None => {
                let empty_header = Header::following(0, 0);
                (empty_header, Some("no header".to_owned()))
            }
        };
        Self {
            path,
            geometry,
            header,
            next_number: 1,
            buffer: Vec::new(),
            first_buffered_number: 1,
            chain_heads: Vec::new(),
            problem,
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn next(&mut self, read: ReadFn<'_>) -> Result<Option<NumberedEntry>, StoreError> {
        if self.next_number >= self.header.next_entry {
            return Ok(None);
        }
        let position_in_buffer =
            |this: &Self| (this.next_number - this.first_buffered_number) as usize * ENTRY_LEN;
        if self
            .buffer
            .get(position_in_buffer(self)..position_in_buffer(self) + ENTRY_LEN)
            .is_none()
        {
            let count = ENTRIES_PER_READ.min(self.header.next_entry - self.next_number);
            self.first_buffered_number = self.next_number;
            self.buffer = read(
                &self.path,
                self.geometry.entry_position(self.next_number),
                count as usize * ENTRY_LEN,
            )?;
        }
        let Some(bytes) = self
            .buffer
            .get(position_in_buffer(self)..)
            .and_then(|rest| rest.first_chunk::<ENTRY_LEN>())
        else {
            self.problem
                .get_or_insert_with(|| format!("it ends before entry {}", self.next_number));
            return Ok(None);
        };
        let (entry, number) = (Entry::decode(bytes), self.next_number);
        self.next_number += 1;
        if self.chain_heads.is_empty() {
            self.chain_heads = vec![0; self.geometry.slots as usize];
        }
        let head = self
            .chain_heads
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

    /// Called after the last entry. Returns the first inconsistency in the file, if any. With `check_slots`, also
    /// verifies that each slot points to the newest entry of its chain.
    pub(crate) fn finish(
        &mut self,
        check_slots: bool,
        read: ReadFn<'_>,
    ) -> Result<Option<String>, StoreError> {
        if self.problem.is_none() && check_slots && !self.chain_heads.is_empty() {
            let mut slot = 0;
            while slot < self.geometry.slots {
                let len = (self.geometry.slots - slot) as usize * SLOT_LEN as usize;
                let bytes = read(&self.path, self.geometry.slot_position(slot), len)?;
                if bytes.len() < SLOT_LEN as usize {
                    break;
                }
                for value in bytes.as_chunks::<4>().0 {
                    let head = self.chain_heads.get(slot as usize).copied().unwrap_or(0);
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
        self.chain_heads = Vec::new();
        Ok(self.problem.take())
    }
}

/// `(slots, entries)`.
const DEFAULT_GEOMETRY: (u32, u32) = (5_000_000, 20_000_000);
/// Inferring the geometry reads the whole file, so it is done only up to this length. A longer file must have the
/// default geometry.
const MAX_INFERENCE_FILE_LEN: u64 = 256 << 20;

pub(crate) fn index_len((slots, entries): (u32, u32)) -> u64 {
    Geometry { slots, entries }.file_len()
}

/// The numbers of slots and entries of a file with this length; `None` if they cannot be determined.
pub(crate) fn find_index_sizes(
    len: u64,
    read: impl FnOnce() -> Option<Vec<u8>>,
) -> Option<(u32, u32)> {
    if len == index_len(DEFAULT_GEOMETRY) {
        return Some(DEFAULT_GEOMETRY);
    }
    (len <= MAX_INFERENCE_FILE_LEN)
        .then(|| infer_geometry(&read()?))
        .flatten()
}

/// Finds the geometry with which a file's header, slots and entries are consistent. `None` for a file without entries.
///
/// Tries each way to divide the file's length between slots and entries, and takes the first that fits. It begins with
/// the fewest entries, because only a guess with too few entries is reliably rejected:
///
/// - With too few entries, the entry area seems to start later than it does. The last entry is then read from the
///   unused, zeroed part of the file, and the guess fails.
/// - With too many, an earlier entry is taken for the last one. The guess could then pass, if both entries belong to
///   the same record.
fn infer_geometry(bytes: &[u8]) -> Option<(u32, u32)> {
    let head: &[u8; HEADER_LEN] = bytes.first_chunk()?;
    let after_header = (bytes.len() - HEADER_LEN) as u64;
    let with_entries = |entries: u32| {
        let slot_bytes = after_header.checked_sub(ENTRY_LEN as u64 * u64::from(entries))?;
        let slots = u32::try_from(slot_bytes / SLOT_LEN).ok()?;
        (slots > 0 && slot_bytes.is_multiple_of(SLOT_LEN)).then_some(Geometry { slots, entries })
    };
    // The geometry is not known yet, so decode the header with one that allows any number of entries.
    let unlimited = Geometry {
        slots: 1,
        entries: u32::MAX,
    };
    let header = Header::decode(head, unlimited);
    (header.next_entry..)
        .map_while(with_entries)
        .find(|geometry| is_consistent(bytes, &header, *geometry))
        .map(|geometry| (geometry.slots, geometry.entries))
}

/// Whether the file makes sense with this geometry: its last entry matches the header, and its first entries are in log
/// order and have plausible links and slots.
fn is_consistent(bytes: &[u8], header: &Header, geometry: Geometry) -> bool {
    let entry = |number: u32| {
        let at = usize::try_from(geometry.entry_position(number)).ok()?;
        bytes
            .get(at..)
            .and_then(|rest| rest.first_chunk())
            .map(Entry::decode)
    };
    let slot_value_for = |entry: &Entry| {
        let at = usize::try_from(geometry.slot_position(geometry.slot_of(entry.key_hash))).ok()?;
        bytes
            .get(at..)
            .and_then(|rest| rest.first_chunk())
            .map(|value| u32::from_be_bytes(*value))
    };
    // Exclude an unused entry, because its zeros would match a header whose last record is at log offset 0.
    let is_last =
        |entry: Entry| entry.physical == header.end_physical && entry.encode() != [0; ENTRY_LEN];
    // Entries are numbered from 1.
    let is_empty = header.next_entry < 2;
    if is_empty || !entry(header.next_entry - 1).is_some_and(is_last) {
        return false;
    }
    let mut previous_log_offset = i64::MIN;
    (1..header.next_entry.min(GEOMETRY_SAMPLE_ENTRIES)).all(|number| {
        let Some(entry) = entry(number) else {
            return false;
        };
        let is_in_log_order =
            entry.physical >= previous_log_offset && entry.physical <= header.end_physical;
        previous_log_offset = entry.physical;
        // Chains start with the newest entry, so the slot contains this entry or a later one.
        is_in_log_order
            && entry.key_hash >= 0
            && u32::try_from(entry.previous).is_ok_and(|previous| previous < number)
            && slot_value_for(&entry)
                .is_some_and(|newest| newest >= number && newest < header.next_entry)
    })
}
