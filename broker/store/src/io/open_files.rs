//! Caches of open files. A store may have far more files than its process may open, so it closes those that were not
//! used recently. The file limit applies to the whole process, so all its stores share the caches.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};

use super::DiskFile;

/// The caches of the consume queues and of the commit log get these fractions (1/n) of the file limit. The rest is left
/// for connections, and for files that are open for a moment.
const QUEUE_DIVISOR: usize = 4;
const LOG_DIVISOR: usize = 8;
/// Caps the file limit, because each open file takes kernel memory.
const MAX_LIMIT: u64 = 1 << 18;

#[derive(Debug, Clone, Copy)]
pub(crate) enum FileLimit {
    /// The present `RLIMIT_NOFILE`.
    OfProcess,
    Fixed(usize),
}

impl FileLimit {
    fn get(self) -> usize {
        match self {
            Self::OfProcess => {
                let limit = getrlimit(Resource::Nofile).current;
                limit.unwrap_or(MAX_LIMIT).min(MAX_LIMIT) as usize
            }
            Self::Fixed(limit) => limit,
        }
    }
}

/// The two caches of open files. The commit log has its own, so that a flush of all queues does not close the log's
/// files.
#[derive(Debug, Clone)]
pub struct FileCaches {
    pub(crate) queues: Arc<OpenFiles>,
    pub(crate) log: Arc<OpenFiles>,
}

impl FileCaches {
    pub(crate) fn new(limit: FileLimit) -> Self {
        Self {
            queues: Arc::new(OpenFiles::new(limit, QUEUE_DIVISOR)),
            log: Arc::new(OpenFiles::new(limit, LOG_DIVISOR)),
        }
    }
}

/// Identifies a file by its sequence, such as one consume queue's files, and its start offset in that sequence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct FileId {
    pub(crate) sequence_id: u64,
    pub(crate) start: i64,
}

/// A cache of open files, which evicts by the CLOCK (second chance) algorithm.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    limit: FileLimit,
    divisor: usize,
    next_sequence_id: AtomicU64,
    clock: Mutex<Clock>,
}

#[derive(Debug, Default)]
struct Clock {
    slots: Vec<Slot>,
    index_by_id: HashMap<FileId, usize>,
    hand: usize,
    evictions: u64,
}

#[derive(Debug)]
struct Slot {
    id: FileId,
    file: Arc<dyn DiskFile>,
    recently_used: bool,
}

impl OpenFiles {
    fn new(limit: FileLimit, divisor: usize) -> Self {
        Self {
            limit,
            divisor,
            next_sequence_id: AtomicU64::new(0),
            clock: Mutex::default(),
        }
    }

    pub(crate) fn capacity(&self) -> usize {
        (self.limit.get() / self.divisor).max(1)
    }

    /// How many files were closed to make room for others.
    pub(crate) fn evictions(&self) -> u64 {
        self.clock.lock().evictions
    }

    pub(crate) fn new_sequence_id(&self) -> u64 {
        self.next_sequence_id.fetch_add(1, Ordering::Relaxed)
    }

    pub(crate) fn get(&self, id: FileId) -> Option<Arc<dyn DiskFile>> {
        let mut clock = self.clock.lock();
        let index = *clock.index_by_id.get(&id)?;
        let slot = &mut clock.slots[index];
        slot.recently_used = true;
        Some(Arc::clone(&slot.file))
    }

    pub(crate) fn insert(&self, id: FileId, file: Arc<dyn DiskFile>) {
        let slot = Slot {
            id,
            file,
            recently_used: false,
        };
        let capacity = self.capacity();
        // Closing may take long, so the file is dropped after the lock is released.
        let _closed = self.clock.lock().insert(slot, capacity);
    }

    pub(crate) fn remove(&self, id: FileId) {
        let _closed = self.clock.lock().remove(id);
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.clock.lock().slots.len()
    }
}

impl Clock {
    /// Inserts a file, and returns the evicted ones for the caller to close. There are several if the limit was
    /// lowered.
    fn insert(&mut self, slot: Slot, capacity: usize) -> Vec<Slot> {
        let mut closed = Vec::from_iter(self.remove(slot.id));
        while self.slots.len() >= capacity {
            let index = self.next_victim();
            closed.extend(self.remove(self.slots[index].id));
            self.evictions += 1;
        }
        self.index_by_id.insert(slot.id, self.slots.len());
        self.slots.push(slot);
        closed
    }

    fn next_victim(&mut self) -> usize {
        loop {
            self.hand = (self.hand + 1) % self.slots.len();
            let slot = &mut self.slots[self.hand];
            if !std::mem::take(&mut slot.recently_used) {
                return self.hand;
            }
        }
    }

    fn remove(&mut self, id: FileId) -> Option<Slot> {
        let index = self.index_by_id.remove(&id)?;
        let slot = self.slots.swap_remove(index);
        if let Some(moved) = self.slots.get(index) {
            self.index_by_id.insert(moved.id, index);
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
        let files = OpenFiles::new(FileLimit::Fixed(4), 1);
        let hot = FileId {
            sequence_id: files.new_sequence_id(),
            start: 0,
        };
        files.insert(hot, file());
        for start in 1..100 {
            files.insert(
                FileId {
                    sequence_id: 7,
                    start,
                },
                file(),
            );
            assert!(files.len() <= 4);
            assert!(
                files.get(hot).is_some(),
                "a file used between all others stays open"
            );
        }
        assert!(
            files
                .get(FileId {
                    sequence_id: 7,
                    start: 99
                })
                .is_some()
        );
        assert!(
            files
                .get(FileId {
                    sequence_id: 7,
                    start: 1
                })
                .is_none()
        );
    }

    #[test]
    fn a_deleted_file_is_closed_and_the_others_stay_open() {
        let files = OpenFiles::new(FileLimit::Fixed(3), 1);
        for start in 0..3 {
            files.insert(
                FileId {
                    sequence_id: 1,
                    start,
                },
                file(),
            );
        }
        files.remove(FileId {
            sequence_id: 1,
            start: 0,
        });
        assert!(
            files
                .get(FileId {
                    sequence_id: 1,
                    start: 0
                })
                .is_none()
        );
        assert!(
            files
                .get(FileId {
                    sequence_id: 1,
                    start: 1
                })
                .is_some()
        );
        assert!(
            files
                .get(FileId {
                    sequence_id: 1,
                    start: 2
                })
                .is_some()
        );
        assert_eq!(files.len(), 2);
    }
}
