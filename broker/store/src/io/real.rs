//! The machine's file systems, and the lock that keeps two brokers from opening the same store.

use std::any::Any;
use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};
use std::time::SystemTime;

use minimq_common::system;
use parking_lot::Mutex;
use rustix::fs::FlockOperation;
use rustix::io::Errno;
use rustix::process::{Flock, FlockType};

use super::{Disk, DiskFile, FolderEntry, Space, ZEROS_LEN, write_zeros};
use crate::region::{Region, map_copy, map_file};

#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile(
            File::options().read(true).write(true).open(path)?,
        )))
    }

    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(RealFile(
            File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(path)?,
        )))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<FolderEntry>> {
        let entries = match fs::read_dir(folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut list = Vec::new();
        for entry in entries {
            let entry = entry?;
            // The listing says which entries are folders, so only files and links cost a further system call.
            let metadata = match entry.file_type()? {
                kind if kind.is_dir() => None,
                kind if kind.is_symlink() => Some(fs::metadata(entry.path())?),
                _ => Some(entry.metadata()?),
            };
            let file_metadata = metadata.filter(|metadata| !metadata.is_dir());
            list.push(FolderEntry {
                name: entry.file_name().to_string_lossy().into_owned(),
                len: file_metadata.as_ref().map_or(0, fs::Metadata::len),
                is_folder: file_metadata.is_none(),
            });
        }
        list.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(list)
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn create_folder(&self, folder: &Path) -> io::Result<()> {
        fs::create_dir_all(folder)
    }

    fn create_private_folder(&self, folder: &Path) -> io::Result<()> {
        minimq_common::private_folder::create_private_folder(folder)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        ignore_missing(fs::remove_file(path))
    }

    fn remove_folder(&self, folder: &Path) -> io::Result<()> {
        ignore_missing(fs::remove_dir(folder))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn sync_folder(&self, folder: &Path) -> io::Result<()> {
        File::open(folder)?.sync_all()
    }

    fn sync_all(&self, folder: &Path) -> io::Result<()> {
        system::sync_below(folder)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(Space {
            total: bytes(stat.f_blocks),
            free: bytes(stat.f_bfree),
            usable: bytes(stat.f_bavail),
        })
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Any + Send + Sync>> {
        // A POSIX `fcntl` lock belongs to the process, which loses it when it closes *any* descriptor of the file. So a
        // second store in this process must be refused before it opens the file.
        let folder = path
            .parent()
            .map_or_else(|| Ok(PathBuf::from(".")), fs::canonicalize)?;
        let canonical_path = folder.join(path.file_name().unwrap_or_default());
        let claim = LockFileClaim::claim(canonical_path)?;
        let mut file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)?;
        match rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
            Err(Errno::AGAIN | Errno::ACCESS) => return Err(io::ErrorKind::WouldBlock.into()),
            result => result?,
        }
        file.write_all(b"lock")?;
        file.set_len(4)?;
        file.sync_data()?;
        Ok(Box::new((file, claim)))
    }
}

pub(crate) fn open_for_reading(path: &Path) -> io::Result<Arc<dyn DiskFile>> {
    Ok(Arc::new(RealFile(File::open(path)?)))
}

/// Whether a broker, in this process or another one, has opened the store with this `lock` file. Changes nothing.
pub(crate) fn is_in_use(lock: &Path) -> io::Result<bool> {
    // Check this process first, without opening the file, because closing it again would release this process's lock.
    if LockFileClaim::is_claimed(lock) {
        return Ok(true);
    }
    let file = match File::open(lock) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    let write_lock = Flock::from(FlockType::WriteLock);
    Ok(rustix::process::fcntl_getlk(&file, &write_lock)?.is_some())
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Lock files that are open in this process.
static CLAIMED_LOCK_FILES: Mutex<Option<HashSet<PathBuf>>> = Mutex::new(None);

struct LockFileClaim(PathBuf);

impl LockFileClaim {
    fn is_claimed(path: &Path) -> bool {
        let folder = path
            .parent()
            .and_then(|folder| fs::canonicalize(folder).ok());
        let name = folder
            .unwrap_or_default()
            .join(path.file_name().unwrap_or_default());
        CLAIMED_LOCK_FILES
            .lock()
            .get_or_insert_default()
            .contains(&name)
    }

    fn claim(path: PathBuf) -> io::Result<Self> {
        if CLAIMED_LOCK_FILES
            .lock()
            .get_or_insert_default()
            .insert(path.clone())
        {
            Ok(Self(path))
        } else {
            Err(io::ErrorKind::WouldBlock.into())
        }
    }
}

impl Drop for LockFileClaim {
    fn drop(&mut self) {
        CLAIMED_LOCK_FILES
            .lock()
            .get_or_insert_default()
            .remove(&self.0);
    }
}

#[derive(Debug)]
struct RealFile(File);

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        if system::allocate(&self.0, offset, len)? {
            return Ok(());
        }
        // The file system cannot preallocate, so reserve the blocks by extending the file with zeros.
        let from = self.len()?.max(offset);
        let len = offset.saturating_add(len).saturating_sub(from);
        write_zeros(self, from, len, ZEROS_LEN)
    }

    fn zero(&self, offset: u64, len: u64) -> io::Result<()> {
        match len == 0 || system::zero(&self.0, offset, len)? {
            true => Ok(()),
            false => write_zeros(self, offset, len, ZEROS_LEN),
        }
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut done = 0;
        while let Some(rest) = buffer.get_mut(done..).filter(|rest| !rest.is_empty()) {
            match self.0.read_at(rest, offset + done as u64) {
                Ok(0) => break,
                Ok(len) => done += len,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(done)
    }

    fn read_at_nowait(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        system::read_without_waiting(&self.0, buffer, offset)
    }

    fn read_at_uncached(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if let Some(len) = minimq_common::system::read_uncached(&self.0, buffer, offset)? {
            return Ok(len);
        }
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| {
            tracing::info!(
                "the commit log cannot be read with O_DIRECT here: the scrub checks the disk only for files that are \
                 not in the page cache"
            );
        });
        self.read_at(buffer, offset)
    }

    fn expect_sequential_reads(&self) {
        system::expect_sequential_reads(&self.0);
    }

    #[cfg(target_os = "linux")]
    fn trailing_hole(&self) -> Option<u64> {
        super::linux::trailing_hole(&self.0)
    }

    #[cfg(target_os = "linux")]
    fn start_writeback(&self) {
        super::linux::start_writeback(&self.0);
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn modified(&self) -> io::Result<SystemTime> {
        self.0.metadata()?.modified()
    }

    fn map(&self, published: usize) -> io::Result<Arc<Region>> {
        let len = usize::try_from(self.len()?)
            .map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
        // A file system that overwrites blocks in place can use a shared mapping. A copy-on-write file system needs a
        // new block for each write, so on a full disk a write through a shared mapping would kill the process (SIGBUS).
        // There the mapping is private, and `save` writes the data to the file.
        if system::writes_in_place(&self.0)? {
            return Ok(Region::new(map_file(&self.0, len)?, published));
        }
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| {
            tracing::info!(
                "the commit log's file system may need new blocks for each write: messages are written by system \
                 calls, which is a little slower than on ext4 or XFS"
            );
        });
        // Where a private mapping has no copy of a page, as after eviction, it reads the page cache, which must then
        // hold what `save` has written. A file system whose writes bypass that cache (FUSE with `direct_io`) allows
        // private mappings, but refuses shared ones. So try a shared mapping, only to fail on such a file system.
        drop(map_file(&self.0, len)?);
        let file = self.0.try_clone()?;
        let save = move |bytes: &[u8], at: usize| file.write_all_at(bytes, at as u64);
        let copy = map_copy(&self.0, len)?;
        Ok(Region::of_copy(copy, published, Box::new(save)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_past_the_page_cache_has_the_same_bytes_at_any_offset() {
        let content = Vec::from_iter((0..10_000_u32).map(|at| (at % 251) as u8));
        let file = RealFile(tempfile::tempfile().unwrap());
        file.write_all_at(&content, 0).unwrap();
        for (at, len) in [
            (0, 4096),
            (1, 4096),
            (4095, 2),
            (8000, 5000),
            (10_000, 1),
            (10_001, 1),
        ] {
            let mut buffer = vec![0; len];
            let read = file.read_at_uncached(&mut buffer, at as u64).unwrap();
            let expected = content.get(at..content.len().min(at + len));
            assert_eq!(&buffer[..read], expected.unwrap_or_default(), "{at}");
        }
    }

    /// On Linux 5.9 and 5.10, a read without waiting may return 0 bytes anywhere in a file. The test provokes that
    /// result by reading at the file's end.
    #[test]
    fn without_waiting_a_read_of_0_bytes_is_not_taken_for_the_end_of_the_file() {
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"abc", 0).unwrap();
        let file = RealFile(file);
        let mut buffer = [0; 4];
        let error = file.read_at_nowait(&mut buffer, 3).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        assert_eq!(file.read_at(&mut buffer, 3).unwrap(), 0);
    }
}
