//! One file of the key index (`IndexFile` of RocketMQ 4.9.8). The parent module describes its structure.
//!
//! A key reaches the disk in three steps:
//!
//! 1. `put` adds its entry, and updates slot and header, all in memory. `select` finds the key from now on.
//! 2. `write_entries` appends the buffered entries to the file.
//! 3. `flush` syncs the entries, and only then writes slots and header.
//!
//! So after a crash, the file has at least as many entries as its header states, and `rebuild_slots` computes the slots
//! from those entries.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::key::{Key, KeyPosition};
use super::layout::{ENTRY_LEN, Entry, Geometry, HEADER_LEN, Header};
use super::slots::{SLOTS_PER_PAGE, Slots};
use crate::error::StoreError;
use crate::io::{Disk, DiskFile};

const ENTRIES_PER_READ: usize = 3200;

#[derive(Debug)]
pub(super) struct IndexFile {
    path: PathBuf,
    pub(super) geometry: Geometry,
    disk: Arc<dyn Disk>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    header: Header,
    /// Open while the file is written.
    file: Option<Arc<dyn DiskFile>>,
    slots: Slots,
    /// The newest entries, encoded, which are not in the file yet.
    unwritten_entries: Vec<u8>,
    /// Whether header or slots differ from the file.
    is_dirty: bool,
    /// The `next_entry` of the last header that was written.
    written_next_entry: u32,
}

/// A query finds at most `max` records, with store times in `begin..=end`.
#[derive(Debug, Clone, Copy)]
pub(super) struct QueryLimits {
    pub(super) begin: i64,
    pub(super) end: i64,
    pub(super) max: usize,
}

impl IndexFile {
    /// Creates a sparse file with the full length.
    pub(super) fn create(
        path: PathBuf,
        geometry: Geometry,
        disk: Arc<dyn Disk>,
        header: Header,
    ) -> Result<Self, StoreError> {
        let file = disk
            .create(&path)
            .and_then(|file| file.set_len(geometry.file_len()).map(|()| file))
            .map_err(|e| StoreError::io(&path, "create", e))?;
        let state = State {
            file: Some(file),
            is_dirty: true,
            ..State::new(header, geometry)
        };
        Ok(Self {
            path,
            geometry,
            disk,
            state: Mutex::new(state),
        })
    }

    /// Extends a file that is too short, as RocketMQ 4.9.8 does.
    pub(super) fn open(
        path: PathBuf,
        geometry: Geometry,
        disk: Arc<dyn Disk>,
    ) -> Result<Self, StoreError> {
        let mut bytes = [0; HEADER_LEN];
        let file = disk
            .open(&path)
            .and_then(|file| {
                if file.len()? < geometry.file_len() {
                    file.set_len(geometry.file_len())?;
                }
                Ok(file)
            })
            .map_err(|e| StoreError::io(&path, "open", e))?;
        file.read_at(&mut bytes, 0)
            .map_err(|e| StoreError::io(&path, "read", e))?;
        let header = Header::decode(&bytes, geometry);
        Ok(Self {
            path,
            geometry,
            disk,
            state: Mutex::new(State::new(header, geometry)),
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn header(&self) -> Header {
        self.state.lock().header
    }

    /// Whether the file was written with the configured numbers of slots and entries. The file does not store these
    /// numbers, and different pairs can give the same file length. So this checks that the last entry is at the
    /// expected position and, with `with_slots`, that its slot leads to it.
    pub(super) fn fits_geometry(&self, with_slots: bool) -> Result<bool, StoreError> {
        let header = self.header();
        let Some(last) = header.next_entry.checked_sub(1).filter(|last| *last > 0) else {
            return Ok(true);
        };
        let (mut entry, mut slot) = ([0; ENTRY_LEN], [0; 4]);
        let file = self.disk.open(&self.path).map_err(self.error("open"))?;
        file.read_at(&mut entry, self.geometry.entry_position(last))
            .map_err(self.error("read"))?;
        let entry = Entry::decode(&entry);
        let slot_position = self
            .geometry
            .slot_position(self.geometry.slot_of(entry.key_hash));
        file.read_at(&mut slot, slot_position)
            .map_err(self.error("read"))?;
        Ok(entry.physical == header.end_physical
            && (!with_slots || u32::from_be_bytes(slot) >= last))
    }

    fn error(&self, operation: &'static str) -> impl FnOnce(io::Error) -> StoreError + '_ {
        move |source| StoreError::io(&self.path, operation, source)
    }

    fn file_handle(&self, state: &State) -> Result<Arc<dyn DiskFile>, StoreError> {
        match &state.file {
            Some(file) => Ok(Arc::clone(file)),
            None => self.disk.open(&self.path).map_err(self.error("open")),
        }
    }

    /// Adds keys in memory. `keys` must be sorted by position. Keys before `next` are skipped, and `next` advances past
    /// each added key. Returns false if the file fills up first. A call on a new file with the same arguments then adds
    /// the rest.
    pub(super) fn put(&self, keys: &[Key], next: &mut KeyPosition) -> Result<bool, StoreError> {
        let keys = &keys[keys.partition_point(|key| key.position < *next)..];
        let mut state = self.state.lock();
        let room = self
            .geometry
            .entries
            .saturating_sub(state.header.next_entry) as usize;
        if room > 0 && !keys.is_empty() {
            let file = self.file_handle(&state)?;
            state.file = Some(Arc::clone(&file));
            for key in keys.iter().take(room) {
                state
                    .add(self.geometry, &*file, key)
                    .map_err(self.error("read"))?;
                *next = key.position;
                next.index_in_record += 1;
            }
        }
        Ok(keys.len() <= room)
    }

    pub(super) fn write_entries(&self) -> Result<(), StoreError> {
        self.write_buffered_entries(&mut self.state.lock())
    }

    fn write_buffered_entries(&self, state: &mut State) -> Result<(), StoreError> {
        if state.unwritten_entries.is_empty() {
            return Ok(());
        }
        let file = self.file_handle(state)?;
        file.write_all_at(
            &state.unwritten_entries,
            self.geometry.entry_position(state.first_unwritten_number()),
        )
        .map_err(self.error("write"))?;
        state.unwritten_entries.clear();
        Ok(())
    }

    /// Writes everything to disk: entries first, then slots and header. Releases the memory of a full file. Returns the
    /// store time of the newest record on disk.
    pub(super) fn flush(&self) -> Result<i64, StoreError> {
        let (file, header) = {
            let mut state = self.state.lock();
            if !state.is_dirty {
                // No key was added since the last flush, so drop the cached slots.
                state.slots.evict_clean_pages();
                return Ok(state.header.end_timestamp);
            }
            self.write_buffered_entries(&mut state)?;
            (self.file_handle(&state)?, state.header)
        };
        // Keys that arrive during the sync are left for the next flush.
        file.sync_data().map_err(self.error("flush"))?;
        self.write_slots_and_header(&*file, &header)?;
        file.sync_data().map_err(self.error("flush"))?;
        if header.next_entry >= self.geometry.entries {
            let mut state = self.state.lock();
            state.slots.evict_clean_pages();
            state.file = None;
        }
        Ok(header.end_timestamp)
    }

    fn write_slots_and_header(
        &self,
        file: &dyn DiskFile,
        header: &Header,
    ) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        // A concurrent flush may have written a newer header already: the indexer flushes a file that has become full,
        // and can overtake the checkpointer's flush. Keep the newer header, because a full file is not flushed again.
        if header.next_entry < state.written_next_entry {
            return Ok(());
        }
        state.written_next_entry = header.next_entry;
        state
            .slots
            .write_dirty_pages(file)
            .map_err(self.error("write"))?;
        file.write_all_at(&header.encode(), 0)
            .map_err(self.error("write"))?;
        state.is_dirty = state.header != *header;
        Ok(())
    }

    /// Computes the slots from the entries. Returns false if the entries contradict each other, which makes the file
    /// useless.
    pub(super) fn rebuild_slots(&self) -> Result<bool, StoreError> {
        let mut state = self.state.lock();
        let file = self.file_handle(&state)?;
        state.slots.reset();
        state.is_dirty = true;
        let (mut slots_used, mut number) = (0, 1);
        let end_number = state.header.next_entry;
        let mut bytes = vec![0; ENTRIES_PER_READ * ENTRY_LEN];
        while number < end_number {
            let block =
                &mut bytes[..((end_number - number) as usize).min(ENTRIES_PER_READ) * ENTRY_LEN];
            file.read_at(block, self.geometry.entry_position(number))
                .map_err(self.error("read"))?;
            for entry in block.as_chunks().0.iter().map(Entry::decode) {
                let slot = state
                    .slots
                    .get_mut(self.geometry.slot_of(entry.key_hash), &*file)
                    .map_err(self.error("read"))?;
                if entry.key_hash < 0
                    || entry.seconds < 0
                    || u32::try_from(entry.previous) != Ok(*slot)
                {
                    return Ok(false);
                }
                slots_used += i32::from(*slot == 0);
                *slot = number;
                number += 1;
            }
        }
        state.file = Some(file);
        Ok(slots_used == state.header.slots_used)
    }

    /// Reads a range of entries below `header.next_entry`. The disk is read without the lock, so that adding keys does
    /// not wait.
    pub(super) fn entries(&self, numbers: Range<u32>) -> Result<Vec<Entry>, StoreError> {
        self.write_entries()?;
        let file = self.file_handle(&self.state.lock())?;
        let mut bytes = vec![0; numbers.len() * ENTRY_LEN];
        file.read_at(&mut bytes, self.geometry.entry_position(numbers.start))
            .map_err(self.error("read"))?;
        Ok(bytes.as_chunks().0.iter().map(Entry::decode).collect())
    }

    /// The slots of a page, as a query sees them.
    pub(super) fn slot_page(&self, page: usize) -> Result<Box<[u32; SLOTS_PER_PAGE]>, StoreError> {
        let state = self.state.lock();
        state
            .slots
            .page(page, &*self.file_handle(&state)?)
            .map_err(self.error("read"))
    }

    /// Number of entries at the end of the file that belong to the record at `physical`.
    pub(super) fn count_trailing_entries_of(&self, physical: i64) -> Result<u32, StoreError> {
        let state = self.state.lock();
        let file = self.file_handle(&state)?;
        let mut found = 0;
        for number in (1..state.header.next_entry).rev() {
            if state
                .entry(self.geometry, &*file, number)
                .map_err(self.error("read"))?
                .physical
                != physical
            {
                break;
            }
            found += 1;
        }
        Ok(found)
    }

    /// Adds the log offsets of a key's records to `found`, newest first, until there are `limits.max`.
    pub(super) fn select(
        &self,
        key_hash: i32,
        limits: &QueryLimits,
        found: &mut Vec<i64>,
    ) -> Result<(), StoreError> {
        let state = self.state.lock();
        let file = self.file_handle(&state)?;
        let header = &state.header;
        let mut number = state
            .slots
            .get(self.geometry.slot_of(key_hash), &*file)
            .map_err(self.error("read"))?;
        // The slot points beyond the entries, or the file is empty.
        if number > header.next_entry || header.next_entry <= 1 {
            return Ok(());
        }
        while number > 0 && found.len() < limits.max {
            let entry = state
                .entry(self.geometry, &*file, number)
                .map_err(self.error("read"))?;
            if entry.seconds < 0 {
                break;
            }
            let time = header
                .begin_timestamp
                .saturating_add(i64::from(entry.seconds) * 1000);
            if entry.key_hash == key_hash && (limits.begin..=limits.end).contains(&time) {
                found.push(entry.physical);
            }
            // Previous entries always have smaller numbers. Anything else is damage and could cause an endless loop.
            match u32::try_from(entry.previous) {
                Ok(previous) if previous < number && time >= limits.begin => number = previous,
                _ => break,
            }
        }
        Ok(())
    }
}

impl State {
    fn new(header: Header, geometry: Geometry) -> Self {
        Self {
            header,
            file: None,
            slots: Slots::new(geometry),
            unwritten_entries: Vec::new(),
            is_dirty: false,
            written_next_entry: 0,
        }
    }

    fn first_unwritten_number(&self) -> u32 {
        self.header.next_entry - (self.unwritten_entries.len() / ENTRY_LEN) as u32
    }

    fn add(&mut self, geometry: Geometry, file: &dyn DiskFile, key: &Key) -> io::Result<()> {
        let (key_hash, physical, timestamp) = (key.hash, key.position.log_offset, key.timestamp);
        let header = &mut self.header;
        let slot = self.slots.get_mut(geometry.slot_of(key_hash), file)?;
        // A slot that points beyond the entries is invalid, and counts as empty.
        let previous = if *slot > header.next_entry { 0 } else { *slot };
        // For a file's first entry, `begin_timestamp` is still the end time of the previous file, and is replaced only
        // below. So queries see this entry as a little later than it is. RocketMQ 4.9.8 does the same.
        let seconds = header.seconds_since_begin(timestamp);
        let entry = Entry {
            key_hash,
            physical,
            seconds,
            previous: previous as i32,
        };
        self.unwritten_entries.extend_from_slice(&entry.encode());
        *slot = header.next_entry;
        if header.next_entry <= 1 {
            header.begin_physical = physical;
            header.begin_timestamp = timestamp;
        }
        header.slots_used += i32::from(previous == 0);
        header.next_entry += 1;
        header.end_physical = physical;
        header.end_timestamp = timestamp;
        self.is_dirty = true;
        Ok(())
    }

    fn entry(&self, geometry: Geometry, file: &dyn DiskFile, number: u32) -> io::Result<Entry> {
        let mut bytes = [0; ENTRY_LEN];
        match number.checked_sub(self.first_unwritten_number()) {
            Some(index_in_buffer) => {
                let unwritten = self
                    .unwritten_entries
                    .as_chunks()
                    .0
                    .get(index_in_buffer as usize);
                bytes = *unwritten.ok_or(io::ErrorKind::InvalidData)?;
            }
            None => {
                file.read_at(&mut bytes, geometry.entry_position(number))?;
            }
        }
        Ok(Entry::decode(&bytes))
    }
}
