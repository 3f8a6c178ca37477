//! File system access for a name server's Raft log, behind traits so that tests can simulate a disk.

use std::fmt::Debug;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;

/// A folder that one process uses at a time.
pub trait Folder: Debug + Send + Sync {
    /// Opens a file for reading and writing; makes it if it is missing.
    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>>;

    /// Creates a file that only its owner can read, replacing any file of that name.
    fn create_private(&self, name: &str) -> io::Result<Box<dyn LogFile>>;

    /// Renames a file, replacing the target.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Fsyncs the folder, which makes creations and renames durable.
    fn sync(&self) -> io::Result<()>;

    /// Releases the folder's lock.
    fn unlock(&self) {}

    /// Completes when a sync may begin. A simulated disk cannot block a thread, so it imitates a slow sync by delaying
    /// this future.
    fn before_sync(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::ready(()))
    }
}

pub trait LogFile: Debug + Send + Sync {
    /// The whole content.
    fn read(&self) -> io::Result<Vec<u8>>;

    /// Writes all of `bytes`.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    fn truncate(&self, len: u64) -> io::Result<()>;

    /// Makes content and length durable.
    fn sync(&self) -> io::Result<()>;
}

/// A folder of the file system, which is locked until this value is dropped.
#[derive(Debug)]
pub(super) struct RealFolder {
    path: PathBuf,
    handle: File,
}

impl RealFolder {
    /// Creates the folder if necessary. Fails with `WouldBlock` if another process holds the lock.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        minimq_common::private_folder::create_private_folder(path)?;
        let handle = File::open(path)?;
        match handle.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        let path = path.to_owned();
        Ok(Self { path, handle })
    }
}

impl Drop for RealFolder {
    fn drop(&mut self) {
        // Closing would release the lock only with the last copy of the descriptor, and a child process holds a copy
        // between fork and exec.
        self.unlock();
    }
}

impl Folder for RealFolder {
    fn open(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        Ok(Box::new(options.open(self.path.join(name))?))
    }

    fn create_private(&self, name: &str) -> io::Result<Box<dyn LogFile>> {
        let path = self.path.join(name);
        if path.exists() {
            fs::remove_file(&path)?;
        }
        let mut options = OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        Ok(Box::new(options.open(path)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn sync(&self) -> io::Result<()> {
        self.handle.sync_all()
    }

    fn unlock(&self) {
        let _ = self.handle.unlock();
    }
}

impl LogFile for File {
    fn read(&self) -> io::Result<Vec<u8>> {
        let len = usize::try_from(self.metadata()?.len()).unwrap_or(usize::MAX);
        let mut content = vec![0; len];
        self.read_exact_at(&mut content, 0)?;
        Ok(content)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_a_folder_locked() {
        let folder = tempfile::tempdir().unwrap();
        let locked = RealFolder::open(folder.path()).unwrap();
        let _in_child_process = locked.handle.try_clone().unwrap();
        drop(locked);
        RealFolder::open(folder.path()).unwrap();
    }
}
