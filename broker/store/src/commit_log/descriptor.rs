//! A handle to a commit log file that can be closed and reopened, to limit the number of open file descriptors.
//!
//! Normally the file is in a shared cache of open files, which may close it at any time. While *pinned*, the handle
//! holds the file open itself. A file is pinned in two situations:
//!
//! - From when it is mapped for appends until it is synced to its end.
//! - Just before it is deleted, so that current readers can finish although it cannot be reopened.

use std::io;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::io::DiskFile;
use crate::io::open_files::{FileId, OpenFiles};

type Reopen = Box<dyn Fn() -> io::Result<Arc<dyn DiskFile>> + Send + Sync>;

pub(crate) struct Descriptor {
    id: FileId,
    cache: Arc<OpenFiles>,
    pinned: RwLock<Option<Arc<dyn DiskFile>>>,
    reopen: Reopen,
}

impl Descriptor {
    pub(crate) fn new(file: Arc<dyn DiskFile>, cache: Arc<OpenFiles>, reopen: Reopen) -> Self {
        // A new `sequence_id` alone makes the cache key unique, so `start` can be any value.
        let id = FileId {
            sequence_id: cache.new_sequence_id(),
            start: 0,
        };
        cache.insert(id, file);
        Self {
            id,
            cache,
            pinned: RwLock::default(),
            reopen,
        }
    }

    pub(super) fn pinned(&self) -> Option<Arc<dyn DiskFile>> {
        self.pinned.read().clone()
    }

    /// The file if it is open. Never waits for the disk.
    pub(super) fn get(&self) -> Option<Arc<dyn DiskFile>> {
        self.pinned().or_else(|| self.cache.get(self.id))
    }

    pub(super) fn get_or_open(&self) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(file) = self.get() {
            return Ok(file);
        }
        match (self.reopen)() {
            Ok(file) => {
                // The read-ahead hint was lost when the file was closed. Only old files get closed, and those are read
                // sequentially.
                file.expect_sequential_reads();
                self.cache.insert(self.id, Arc::clone(&file));
                Ok(file)
            }
            // Retention may have deleted the file since the check above, but it pins a file before deleting it.
            Err(error) => self.pinned().ok_or(error),
        }
    }

    pub(super) fn pin(&self) -> io::Result<Arc<dyn DiskFile>> {
        let file = self.get_or_open()?;
        *self.pinned.write() = Some(Arc::clone(&file));
        self.cache.remove(self.id);
        Ok(file)
    }

    pub(super) fn unpin(&self) {
        if let Some(file) = self.pinned() {
            self.cache.insert(self.id, file);
            *self.pinned.write() = None;
        }
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        self.cache.remove(self.id);
    }
}
