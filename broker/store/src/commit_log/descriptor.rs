//! The file descriptor of a commit-log file. It is *pinned* while the file must stay open. Otherwise it is in the cache
//! of open files, which may close it; the next read that may block reopens the file.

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
                // Only old files get closed, and those are read sequentially. The read-ahead hint was lost with the
                // previous descriptor.
                file.expect_sequential_reads();
                self.cache.insert(self.id, Arc::clone(&file));
                Ok(file)
            }
            // Retention may have pinned and deleted the file meanwhile.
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
