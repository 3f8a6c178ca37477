//! A sequence of bytes divided into files of equal length (`MappedFileQueue` of RocketMQ 4.9.8). An *address* is an
//! offset in the whole sequence. Each file is named after its *start*, the address of its first byte.
//!
//! Consume queues and their extension files are stored this way. Files are created sparse with their full length, and
//! opened through the store's cache of open files.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::{Blocking, ReadError};
use crate::error::StoreError;
use crate::io::open_files::{FileId, OpenFiles};
use crate::io::{Disk, DiskFile};

pub(crate) fn file_name(start: i64) -> String {
    format!("{start:020}")
}

/// Shared by all `Segments` of a store.
#[derive(Debug)]
pub(crate) struct SegmentIo {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) open_files: Arc<OpenFiles>,
}

impl SegmentIo {
    pub(crate) fn new(disk: Arc<dyn Disk>) -> Self {
        Self {
            open_files: disk.file_caches().queues,
            disk,
        }
    }
}

/// The files of one queue (or of its extension).
#[derive(Debug)]
pub(crate) struct Segments {
    folder: PathBuf,
    file_len: i64,
    /// The configuration key of `file_len`, for error messages.
    config_key: &'static str,
    /// Identifies this sequence in the cache of open files.
    owner: u64,
    shared: Arc<SegmentIo>,
    /// Whether files were created or deleted since the folder was synced.
    folder_dirty: AtomicBool,
    /// The starts of the files that may be open. Locked while a file is opened or deleted. Without the lock, the
    /// descriptor of a deleted file could stay in the cache, and later writes would go there instead of to a new file
    /// with the same name.
    opened: Mutex<BTreeSet<i64>>,
}

impl Drop for Segments {
    fn drop(&mut self) {
        for &start in &*self.opened.lock() {
            self.shared.open_files.remove(self.id(start));
        }
    }
}

impl Segments {
    /// Does not access the disk.
    pub(crate) fn new(
        folder: PathBuf,
        file_len: i64,
        config_key: &'static str,
        shared: &Arc<SegmentIo>,
    ) -> Self {
        Self {
            folder,
            file_len,
            config_key,
            owner: shared.open_files.new_sequence_id(),
            shared: Arc::clone(shared),
            folder_dirty: AtomicBool::new(false),
            opened: Mutex::default(),
        }
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn file_len(&self) -> i64 {
        self.file_len
    }

    pub(crate) fn start_of(&self, address: i64) -> i64 {
        address - address % self.file_len
    }

    fn path(&self, start: i64) -> PathBuf {
        self.folder.join(file_name(start))
    }

    fn error(&self, operation: &'static str, start: i64, source: io::Error) -> StoreError {
        StoreError::io(self.path(start), operation, source)
    }

    fn folder_error(&self, operation: &'static str, source: io::Error) -> StoreError {
        StoreError::io(&self.folder, operation, source)
    }

    /// The start addresses of all files, sorted. Ignores files with other names.
    pub(crate) fn list(&self) -> Result<Vec<i64>, StoreError> {
        Ok(self
            .list_with_lengths()?
            .into_iter()
            .map(|(start, _)| start)
            .collect())
    }

    fn list_with_lengths(&self) -> Result<Vec<(i64, u64)>, StoreError> {
        let entries = self
            .shared
            .disk
            .list(&self.folder)
            .map_err(|e| self.folder_error("list", e))?;
        let mut files = Vec::with_capacity(entries.len());
        for entry in entries {
            // `file_name` pads a start to 20 digits.
            let start = Some(&entry.name)
                .filter(|name| name.len() >= 20 && !entry.is_folder)
                .and_then(|name| name.parse::<i64>().ok());
            match start.filter(|start| *start >= 0) {
                Some(start) => files.push((start, entry.len)),
                None => {
                    tracing::warn!(folder = %self.folder.display(), name = entry.name, "not a queue file, left alone")
                }
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    /// As [`Segments::list`], for opening the store. Also extends files that are too short. A file that is too long or
    /// misaligned is an error, because the store was then written with another file size.
    pub(crate) fn load(&self) -> Result<Vec<i64>, StoreError> {
        let files = self.list_with_lengths()?;
        let len = self.file_len as u64;
        for (start, actual_len) in &files {
            if *actual_len > len || start % self.file_len != 0 {
                return Err(StoreError::FileSize {
                    path: self.path(*start),
                    len: *actual_len,
                    expected: len,
                    key: self.config_key,
                });
            }
        }
        for (start, _) in files.iter().filter(|(_, actual_len)| *actual_len != len) {
            self.open_or_create(*start)?;
        }
        Ok(files.into_iter().map(|(start, _)| start).collect())
    }

    fn id(&self, start: i64) -> FileId {
        FileId {
            sequence_id: self.owner,
            start,
        }
    }

    fn cache_file(
        &self,
        opened: &mut BTreeSet<i64>,
        start: i64,
        file: Arc<dyn DiskFile>,
    ) -> Arc<dyn DiskFile> {
        opened.insert(start);
        self.shared
            .open_files
            .insert(self.id(start), Arc::clone(&file));
        file
    }

    /// `None` if the file does not exist.
    fn open(&self, start: i64) -> Result<Option<Arc<dyn DiskFile>>, StoreError> {
        if let Some(file) = self.shared.open_files.get(self.id(start)) {
            return Ok(Some(file));
        }
        let mut opened = self.opened.lock();
        match self.shared.disk.open(&self.path(start)) {
            Ok(file) => Ok(Some(self.cache_file(&mut opened, start, file))),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(self.error("open", start, e)),
        }
    }

    fn open_or_create(&self, start: i64) -> Result<Arc<dyn DiskFile>, StoreError> {
        if let Some(file) = self.shared.open_files.get(self.id(start)) {
            return Ok(file);
        }
        let mut opened = self.opened.lock();
        let disk = &self.shared.disk;
        let path = self.path(start);
        // If the file was opened before and only the cache has closed it, it exists and has its full length.
        if opened.contains(&start)
            && let Ok(file) = disk.open(&path)
        {
            return Ok(self.cache_file(&mut opened, start, file));
        }
        if !disk.exists(&path) {
            self.folder_dirty.store(true, Ordering::Release);
            disk.create_folder(&self.folder)
                .map_err(|e| self.folder_error("create", e))?;
        }
        let file = disk.create(&path).and_then(|file| {
            if file.len()? < self.file_len as u64 {
                file.set_len(self.file_len as u64)?;
            }
            Ok(file)
        });
        Ok(self.cache_file(
            &mut opened,
            start,
            file.map_err(|e| self.error("create", start, e))?,
        ))
    }

    /// Creates missing files, and continues in the next file if necessary.
    pub(crate) fn write(&self, mut address: i64, mut bytes: &[u8]) -> Result<(), StoreError> {
        while !bytes.is_empty() {
            let start = self.start_of(address);
            let room = (start + self.file_len - address) as usize;
            let (chunk, rest) = bytes.split_at(room.min(bytes.len()));
            self.open_or_create(start)?
                .write_all_at(chunk, (address - start) as u64)
                .map_err(|e| self.error("write", start, e))?;
            address += chunk.len() as i64;
            bytes = rest;
        }
        Ok(())
    }

    /// Reads from `address` up to the end of `buffer` or of the file. Returns the number of bytes, 0 if no file
    /// contains the address. With `Blocking::Refused`, returns `WouldBlock` if the file is not open, because opening
    /// may access the disk.
    pub(crate) fn read(
        &self,
        address: i64,
        buffer: &mut [u8],
        blocking: Blocking,
    ) -> Result<usize, ReadError> {
        let start = self.start_of(address);
        let file = match blocking {
            Blocking::Allowed => self.open(start)?,
            Blocking::Refused => Some(
                self.shared
                    .open_files
                    .get(self.id(start))
                    .ok_or(ReadError::WouldBlock)?,
            ),
        };
        let Some(file) = file else {
            return Ok(0);
        };
        let room = (start + self.file_len - address) as usize;
        let len = room.min(buffer.len());
        let at = (address - start) as u64;
        read_fully(&*file, &mut buffer[..len], at, blocking).map_err(|e| match e.kind() {
            io::ErrorKind::WouldBlock => ReadError::WouldBlock,
            _ => self.error("read", start, e).into(),
        })?;
        Ok(len)
    }

    /// As [`Segments::read`], but returns `None` if the disk has lost the bytes.
    pub(crate) fn read_unless_lost(
        &self,
        address: i64,
        buffer: &mut [u8],
        blocking: Blocking,
    ) -> Result<Option<usize>, ReadError> {
        match self.read(address, buffer, blocking) {
            Err(error) if is_data_loss(&error) => {
                tracing::warn!(%error, "a part of a consume queue cannot be read");
                Ok(None)
            }
            read => read.map(Some),
        }
    }

    /// As [`Segments::read`], but lost bytes are zeros, so that their entries are rebuilt like other damaged ones.
    pub(crate) fn read_or_zeros(
        &self,
        address: i64,
        buffer: &mut [u8],
        blocking: Blocking,
    ) -> Result<usize, ReadError> {
        let read = self.read_unless_lost(address, buffer, blocking)?;
        Ok(read.unwrap_or_else(|| {
            buffer.fill(0);
            let room = self.start_of(address) + self.file_len - address;
            buffer.len().min(room as usize)
        }))
    }

    /// Deletes the file that contains `address` if a part of it is unreadable. Rewriting it in place would not help,
    /// because a write to a bad sector fails too.
    pub(crate) fn delete_if_unreadable(&self, address: i64) -> Result<(), StoreError> {
        let start = self.start_of(address);
        match self.read(
            start,
            &mut vec![0; self.file_len as usize],
            Blocking::Allowed,
        ) {
            Err(error) if is_data_loss(&error) => self.delete(start),
            read => read.map(drop).map_err(ReadError::into_store_error),
        }
    }

    /// The address at which the file's trailing sparse hole begins, or the file's end if no hole is known. The file
    /// starts at `start`.
    pub(crate) fn data_end(&self, start: i64) -> Result<i64, StoreError> {
        let hole = self.open(start)?.and_then(|file| file.trailing_hole());
        Ok(start + hole.map_or(self.file_len, |hole| hole as i64))
    }

    pub(crate) fn start_writeback(&self, address: i64) -> Result<(), StoreError> {
        if let Some(file) = self.open(self.start_of(address))? {
            file.start_writeback();
        }
        Ok(())
    }

    /// Makes everything from `from` on read as zeros. Deletes the later files, but keeps the one that contains `from`,
    /// even if all of it is erased.
    pub(crate) fn erase_from(&self, from: i64) -> Result<(), StoreError> {
        let first = self.start_of(from);
        for start in self.list()?.into_iter().rev().take_while(|s| *s > first) {
            self.delete(start)?;
            self.folder_dirty.store(true, Ordering::Release);
        }
        let Some(file) = self.open(first)? else {
            return Ok(());
        };
        file.set_len((from - first) as u64)
            .and_then(|()| file.set_len(self.file_len as u64))
            .map_err(|e| self.error("erase the end of", first, e))
    }

    /// Readers that already have the file open can go on reading it.
    pub(crate) fn delete(&self, start: i64) -> Result<(), StoreError> {
        let mut opened = self.opened.lock();
        opened.remove(&start);
        self.shared.open_files.remove(self.id(start));
        self.shared
            .disk
            .remove_file(&self.path(start))
            .map_err(|e| self.error("delete", start, e))
    }

    /// Deletes the files that start below `address`.
    pub(crate) fn delete_below(&self, address: i64) -> Result<(), StoreError> {
        for start in self.list()?.into_iter().take_while(|s| *s < address) {
            self.delete(start)?;
            self.folder_dirty.store(true, Ordering::Release);
        }
        Ok(())
    }

    /// Deletes the folder too.
    pub(crate) fn delete_all(&self) -> Result<(), StoreError> {
        for start in self.list()? {
            self.delete(start)?;
        }
        self.shared
            .disk
            .remove_folder(&self.folder)
            .map_err(|e| self.folder_error("delete", e))
    }

    /// Syncs the range `[from, to)` and the names of the files.
    pub(crate) fn sync(&self, from: i64, to: i64) -> Result<(), StoreError> {
        let mut start = self.start_of(from);
        while start < to {
            // A missing file was deleted meanwhile, which is not an error.
            if let Some(file) = self.open(start)? {
                file.sync_data()
                    .map_err(|e| self.error("flush", start, e))?;
            }
            start += self.file_len;
        }
        if self.folder_dirty.swap(false, Ordering::AcqRel) {
            self.sync_folders()
                .inspect_err(|_| self.folder_dirty.store(true, Ordering::Release))?;
        }
        Ok(())
    }

    /// Syncs the queue's folder, its topic's folder and the folder of all topics, because each may be new.
    fn sync_folders(&self) -> Result<(), StoreError> {
        for folder in self.folder.ancestors().take(3) {
            self.shared
                .disk
                .sync_folder(folder)
                .map_err(|e| StoreError::io(folder, "flush", e))?;
        }
        Ok(())
    }
}

/// Only a failed read means that data is lost. A file that cannot be opened may be intact, because the process may lack
/// descriptors or permissions.
fn is_data_loss(error: &ReadError) -> bool {
    matches!(
        error,
        ReadError::Store(StoreError::Io {
            operation: "read",
            ..
        })
    )
}

/// With `Blocking::Refused`, reads only from the page cache.
fn read_fully(
    file: &dyn DiskFile,
    buffer: &mut [u8],
    at: u64,
    blocking: Blocking,
) -> io::Result<()> {
    let mut done = 0;
    while done < buffer.len() {
        let rest = &mut buffer[done..];
        let n = match blocking {
            Blocking::Allowed => file.read_at(rest, at + done as u64)?,
            Blocking::Refused => file.read_at_nowait(rest, at + done as u64)?,
        };
        if n == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        done += n;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::RealDisk;
    use crate::io::open_files::{FileCaches, FileLimit};

    fn segments(folder: &Path) -> Segments {
        let file_len = 100;
        let shared = SegmentIo {
            disk: Arc::new(RealDisk),
            open_files: FileCaches::new(FileLimit::Fixed(8)).queues,
        };
        Segments::new(
            folder.join("queues/topic/0"),
            file_len,
            "mappedFileSizeConsumeQueue",
            &Arc::new(shared),
        )
    }

    #[test]
    fn writes_continue_in_the_next_file_and_reads_stop_at_the_end_of_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let s = segments(folder.path());
        let bytes: Vec<u8> = (0..250).collect();
        s.write(60, &bytes).unwrap();
        assert_eq!(s.list().unwrap(), [0, 100, 200, 300]);
        let mut read = [0xff; 250];
        assert_eq!(s.read(60, &mut read, Blocking::Allowed).unwrap(), 40);
        assert_eq!(read[..40], bytes[..40]);
        assert_eq!(s.read(200, &mut read, Blocking::Allowed).unwrap(), 100);
        assert_eq!(read[..100], bytes[140..240]);
        assert_eq!(
            s.read(400, &mut read, Blocking::Allowed).unwrap(),
            0,
            "no such file"
        );
        s.sync(60, 310).unwrap();
    }

    #[test]
    fn without_waiting_a_read_from_a_closed_file_returns_would_block() {
        let folder = tempfile::tempdir().unwrap();
        segments(folder.path()).write(0, b"abc").unwrap();
        let s = segments(folder.path());
        let mut read = [0; 3];
        assert!(matches!(
            s.read(0, &mut read, Blocking::Refused),
            Err(ReadError::WouldBlock)
        ));
        assert_eq!(s.read(0, &mut read, Blocking::Allowed).unwrap(), 3);
        match s.read(0, &mut read, Blocking::Refused) {
            Ok(n) => assert_eq!((n, &read), (3, b"abc")),
            Err(e) => assert!(
                matches!(e, ReadError::WouldBlock),
                "a file system without RWF_NOWAIT"
            ),
        }
    }

    #[test]
    fn a_file_that_is_too_short_is_an_error_only_if_waiting_is_allowed() {
        let folder = tempfile::tempdir().unwrap();
        let s = segments(folder.path());
        s.write(0, &[7; 100]).unwrap();
        s.open(0).unwrap().unwrap().set_len(50).unwrap();
        let mut read = [0; 60];
        assert!(matches!(
            s.read(0, &mut read, Blocking::Refused),
            Err(ReadError::WouldBlock)
        ));
        let error = s.read(0, &mut read, Blocking::Allowed).unwrap_err();
        assert!(matches!(error, ReadError::Store(_)), "{error}");
    }

    #[test]
    fn erasing_zeros_the_rest_of_a_file_and_deletes_the_later_ones() {
        let folder = tempfile::tempdir().unwrap();
        let s = segments(folder.path());
        s.write(0, &[7; 300]).unwrap();
        s.erase_from(140).unwrap();
        assert_eq!(s.list().unwrap(), [0, 100]);
        let mut read = [1; 100];
        s.read(100, &mut read, Blocking::Allowed).unwrap();
        assert_eq!(read[..40], [7; 40]);
        assert_eq!(read[40..], [0; 60]);
        s.erase_from(0).unwrap();
        assert_eq!(
            s.list().unwrap(),
            [0],
            "the file that holds the position stays"
        );
    }

    #[test]
    fn a_long_file_is_refused_and_a_short_one_is_extended() {
        let folder = tempfile::tempdir().unwrap();
        let s = segments(folder.path());
        std::fs::create_dir_all(s.folder()).unwrap();
        std::fs::write(s.folder().join("notes.txt"), "x").unwrap();
        std::fs::write(s.folder().join(file_name(0)), "").unwrap();
        assert_eq!(s.load().unwrap(), [0]);
        assert_eq!(
            std::fs::metadata(s.folder().join(file_name(0)))
                .unwrap()
                .len(),
            100
        );
        std::fs::write(s.folder().join(file_name(100)), "short").unwrap();
        assert_eq!(s.load().unwrap(), [0, 100]);
        std::fs::write(s.folder().join(file_name(100)), [0; 105]).unwrap();
        let text = s.load().unwrap_err().to_string();
        assert!(
            text.contains("00000000000000000100") && text.contains("105 bytes"),
            "{text}"
        );
    }
}
