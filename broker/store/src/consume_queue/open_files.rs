//! A limited number of open files that all queues share. A broker has thousands of queues, but only few are in use at
//! the same time.
//!
//! `segments` knows the names, lengths and contents of the files.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::io::DiskFile;

/// Identifies a file by its sequence of files and the address of its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct FileId {
    pub(crate) owner: u64,
    pub(crate) start: i64,
}

/// Open files. If there are too many, closes one that was not used recently ("second chance").
#[derive(Debug)]
pub(crate) struct OpenFiles {
    capacity: usize,
    next_owner: AtomicU64,
    clock: Mutex<Clock>,
}

#[derive(Debug, Default)]
struct Clock {
    slots: Vec<Slot>,
    places: HashMap<FileId, usize>,
    hand: usize,
}

#[derive(Debug)]
struct Slot {
    id: FileId,
    file: Arc<dyn DiskFile>,
    used: bool,
}

impl OpenFiles {
    /// Keeps at most `capacity` files open, and at least one.
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            capacity: capacity.max(1),
            next_owner: AtomicU64::new(0),
            clock: Mutex::default(),
        }
    }

    /// A new number for a sequence of files.
    pub(crate) fn new_owner(&self) -> u64 {
        self.next_owner.fetch_add(1, Ordering::Relaxed)
    }

    /// The file if it is open.
    pub(crate) fn get(&self, id: FileId) -> Option<Arc<dyn DiskFile>> {
        let mut clock = self.clock.lock();
        let place = *clock.places.get(&id)?;
        let slot = &mut clock.slots[place];
        slot.used = true;
        Some(Arc::clone(&slot.file))
    }

    /// Keeps `file` open. If there are too many files, closes another one.
    pub(crate) fn insert(&self, id: FileId, file: Arc<dyn DiskFile>) {
        let slot = Slot {
            id,
            file,
            used: false,
        };
        // Closing may take long, so the file is dropped after the lock is released.
        let _closed = self.clock.lock().insert(slot, self.capacity);
    }

    /// Closes a file that is about to be deleted.
    pub(crate) fn forget(&self, id: FileId) {
        let _closed = self.clock.lock().remove(id);
    }

    /// Number of files open now.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.clock.lock().slots.len()
    }
}

impl Clock {
    fn insert(&mut self, slot: Slot, capacity: usize) -> Option<Slot> {
        if let Some(&place) = self.places.get(&slot.id) {
            return Some(std::mem::replace(&mut self.slots[place], slot));
        }
        if self.slots.len() < capacity {
            self.places.insert(slot.id, self.slots.len());
            self.slots.push(slot);
            return None;
        }
        let place = self.unused();
        self.places.remove(&self.slots[place].id);
        self.places.insert(slot.id, place);
        Some(std::mem::replace(&mut self.slots[place], slot))
    }

    /// Moves the hand to a file that was not used since the last round.
    fn unused(&mut self) -> usize {
        loop {
            self.hand = (self.hand + 1) % self.slots.len();
            let slot = &mut self.slots[self.hand];
            if !std::mem::take(&mut slot.used) {
                return self.hand;
            }
        }
    }

    fn remove(&mut self, id: FileId) -> Option<Slot> {
        let place = self.places.remove(&id)?;
        let slot = self.slots.swap_remove(place);
        if let Some(moved) = self.slots.get(place) {
            self.places.insert(moved.id, place);
        }
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{Disk, RealDisk};

    fn file() -> Arc<dyn DiskFile> {
        RealDisk
            .open("/dev/null".as_ref())
            .expect("/dev/null opens")
    }

    #[test]
    fn the_number_of_open_files_is_limited_and_used_ones_are_kept() {
        let files = OpenFiles::new(4);
        let hot = FileId {
            owner: files.new_owner(),
            start: 0,
        };
        files.insert(hot, file());
        for start in 1..100 {
            files.insert(FileId { owner: 7, start }, file());
            assert!(files.len() <= 4);
            assert!(
                files.get(hot).is_some(),
                "a file used between all others stays open"
            );
        }
        assert!(
            files
                .get(FileId {
                    owner: 7,
                    start: 99
                })
                .is_some()
        );
        assert!(files.get(FileId { owner: 7, start: 1 }).is_none());
    }

    #[test]
    fn a_deleted_file_is_closed_and_the_others_stay_open() {
        let files = OpenFiles::new(3);
        for start in 0..3 {
            files.insert(FileId { owner: 1, start }, file());
        }
        files.forget(FileId { owner: 1, start: 0 });
        assert!(files.get(FileId { owner: 1, start: 0 }).is_none());
        assert!(files.get(FileId { owner: 1, start: 1 }).is_some());
        assert!(files.get(FileId { owner: 1, start: 2 }).is_some());
        assert_eq!(files.len(), 2);
    }
}
