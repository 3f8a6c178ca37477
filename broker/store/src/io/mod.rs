//! The disk as seen by the store: files, folders and mapped regions. There are two implementations: [`RealDisk`], and
//! [`SimulatedDisk`], whose power can be cut to test the real code for appends and recovery.
//!
//! A disk only promises this: written bytes are durable once [`DiskFile::sync_data`] has returned, and a file's name is
//! durable once [`Disk::sync_folder`] has returned. Before that, any of the written 512-byte sectors may be lost.

#[cfg(target_os = "linux")]
mod linux;
pub(crate) mod open_files;
mod real;
pub mod simulated;

use std::any::Any;
use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::{Arc, LazyLock};
use std::time::SystemTime;

pub use real::RealDisk;
pub(crate) use real::{is_in_use, open_for_reading};
pub use simulated::{Operation, SimulatedDisk};

use self::open_files::{FileCaches, FileLimit};
use crate::region::Region;

/// Zeros are usually written in pieces of this size, which fits into the CPU's caches. Larger writes would be flushed
/// faster, but the kernel puts them into memory pages that it has not used before. On a virtual machine, writing to
/// such a page costs about 12 µs, against 1 µs for a recently used page.
pub(crate) const ZEROS_LEN: usize = 64 * 1024;

/// Each write has up to `piece_len` bytes, which must not exceed [`ZEROS_LEN`].
pub(crate) fn write_zeros(
    file: &dyn DiskFile,
    offset: u64,
    len: u64,
    piece_len: usize,
) -> io::Result<()> {
    static ZEROS: [u8; ZEROS_LEN] = [0; ZEROS_LEN];
    let end = offset.saturating_add(len);
    let mut at = offset;
    while at < end {
        let left = usize::try_from(end - at).unwrap_or(usize::MAX);
        let piece = &ZEROS[..left.min(piece_len)];
        file.write_all_at(piece, at)?;
        at += piece.len() as u64;
    }
    Ok(())
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FolderEntry {
    /// Name without path.
    pub name: String,
    /// Length of a file, 0 for a folder.
    pub len: u64,
    pub is_folder: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    /// Total bytes.
    pub total: u64,
    /// Bytes free for root.
    pub free: u64,
    /// Bytes free for other users.
    pub usable: u64,
}

/// A tree of folders and files.
pub trait Disk: Debug + Send + Sync {
    /// Opens an existing file for reading and writing. `NotFound` if there is none.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Creates a file, or opens the existing one without changing it. The folder must exist.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Entries of a folder, sorted by name; empty if the folder does not exist.
    fn list(&self, folder: &Path) -> io::Result<Vec<FolderEntry>>;

    fn exists(&self, path: &Path) -> bool;

    /// Creates a folder and its parents.
    fn create_folder(&self, folder: &Path) -> io::Result<()>;

    /// As [`Self::create_folder`], but other users of the machine cannot enter a new folder.
    fn create_private_folder(&self, folder: &Path) -> io::Result<()> {
        self.create_folder(folder)
    }

    /// Deletes a file. Its bytes stay available while it is open. A missing file is no error.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Deletes an empty folder. A missing folder is no error.
    fn remove_folder(&self, folder: &Path) -> io::Result<()>;

    /// Renames a file, replacing an existing one.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Fsyncs a folder, which makes the creation, renaming and deletion of its files durable.
    fn sync_folder(&self, folder: &Path) -> io::Result<()>;

    /// Syncs all files below `folder`, including their names. On Linux, one call syncs the folder's whole file system.
    fn sync_all(&self, folder: &Path) -> io::Result<()>;

    /// Space of the file system of `path`.
    fn space(&self, path: &Path) -> io::Result<Space>;

    /// An id that changes with each boot of the machine, and so reveals that the page cache was lost. Empty if it is
    /// unknown.
    fn boot_id(&self) -> String {
        let id = minimq_common::system::read_proc("sys/kernel/random/boot_id");
        id.unwrap_or_default().trim().to_owned()
    }

    /// Takes the exclusive lock on a store's lock file, until the returned value is dropped. Fails with `WouldBlock` if
    /// another process has it. A RocketMQ 4.9.8 broker locks the same byte range, so the two exclude each other.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>>;

    /// The caches of open files that the stores on this disk share. By default, they are shared by the whole process.
    fn file_caches(&self) -> FileCaches {
        static OF_PROCESS: LazyLock<FileCaches> =
            LazyLock::new(|| FileCaches::new(FileLimit::OfProcess));
        OF_PROCESS.clone()
    }

    /// Whether a store on this disk starts no threads, for deterministic tests. The test then calls
    /// [`crate::Store::do_background_work`].
    fn is_without_threads(&self) -> bool {
        false
    }
}

/// An open file. All offsets are absolute.
#[allow(
    clippy::len_without_is_empty,
    reason = "a length that has to be asked for, and may fail"
)]
pub trait DiskFile: Debug + Send + Sync {
    fn len(&self) -> io::Result<u64>;

    /// Truncates the file, or extends it with a hole.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Reserves blocks for a range and extends the file if necessary. Bytes that were never written read as zeros. A
    /// full disk is reported here, and never by later writes to this range.
    fn allocate(&self, offset: u64, len: u64) -> io::Result<()>;

    /// Fills a range with zeros. Keeps its reserved blocks and the length of the file.
    fn zero(&self, offset: u64, len: u64) -> io::Result<()>;

    /// Reads up to `buffer.len()` bytes. Returns fewer only at the end of the file.
    ///
    /// # Errors
    /// Any I/O error, including `EIO` for unreadable sectors.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// As [`DiskFile::read_at`], but only reads bytes that are available without waiting for the disk. Returns
    /// `WouldBlock` if there are none, and may also do so at the end of the file.
    fn read_at_nowait(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// As [`DiskFile::read_at`], but bypasses the page cache where the system supports that.
    fn read_at_uncached(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.read_at(buffer, offset)
    }

    /// Lets the system read further ahead when it notices that the file is read in order.
    fn expect_sequential_reads(&self) {}

    /// The offset from which the rest of the file is a hole, if that is known.
    fn trailing_hole(&self) -> Option<u64> {
        None
    }

    /// Lets the system begin to write the changed pages to the disk. Only a sync makes them durable.
    fn start_writeback(&self) {}

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Syncs the written bytes and the length (fdatasync).
    ///
    /// # Errors
    /// Any I/O error. After an error it is unknown what is on disk.
    fn sync_data(&self) -> io::Result<()>;

    /// When the file was last written to.
    fn modified(&self) -> io::Result<SystemTime>;

    /// Memory-maps the whole file. The caller promises that its first `published` bytes will not change any more. A
    /// file may only be mapped once at a time.
    fn map(&self, published: usize) -> io::Result<Arc<Region>>;
}
