//! One file of the commit log. Offsets are those of the whole log unless stated otherwise.
//!
//! A file that is appended to stays pinned (held open) until all of it is synced, because the kernel may forget a
//! failed write to a closed file.

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Once};

use parking_lot::{Mutex, RwLock};

use super::descriptor::Descriptor;
use crate::error::StoreError;
use crate::io::DiskFile;
use crate::region::Region;

/// If a read fails, it is repeated in blocks of this size, and only the unreadable blocks are skipped.
const SALVAGE_BLOCK: usize = 4096;

/// Whether reads use the page cache or bypass it. The cache may have intact bytes that are damaged on disk, and the
/// reverse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFrom {
    Cache,
    Disk,
}

pub(crate) struct LogFile {
    /// Log offset of the file's first byte.
    pub(crate) base: i64,
    pub(crate) size: i64,
    pub(crate) path: PathBuf,
    descriptor: Arc<Descriptor>,
    /// The error of a failed `sync_range`, which every later call returns too. The lock is held during the sync,
    /// because the kernel reports a failure to only one caller, and a concurrent sync would appear to succeed.
    sync_failure: Mutex<Option<String>>,
    region: RwLock<Option<Arc<Region>>>,
    zeroed_to: AtomicI64,
    sequential_hint: Once,
    read_from: ReadFrom,
}

impl LogFile {
    pub(crate) fn new(base: i64, size: i64, path: PathBuf, descriptor: Arc<Descriptor>) -> Self {
        Self {
            base,
            size,
            path,
            descriptor,
            sync_failure: Mutex::default(),
            region: RwLock::new(None),
            zeroed_to: AtomicI64::new(base),
            sequential_hint: Once::new(),
            read_from: ReadFrom::Cache,
        }
    }

    pub(crate) fn for_reading(&self, read_from: ReadFrom) -> Self {
        Self {
            read_from,
            ..Self::new(
                self.base,
                self.size,
                self.path.clone(),
                Arc::clone(&self.descriptor),
            )
        }
    }

    /// Opens the file if it was closed. A failure does not mean that the file is damaged: the process may be out of
    /// descriptors.
    pub(crate) fn open(&self) -> Result<Arc<dyn DiskFile>, StoreError> {
        self.descriptor
            .get_or_open()
            .map_err(|error| StoreError::io(&self.path, "open", error))
    }

    /// Pins the descriptor before the file is deleted, so that current readers can finish. If the file cannot be
    /// opened, the readers get that error themselves.
    pub(crate) fn keep_open(&self) {
        let _ = self.descriptor.pin();
    }

    /// The log offset up to which the file's blocks have been written, with records or with the zeros that the
    /// preallocator writes ahead of appends.
    pub(crate) fn zeroed_to(&self) -> i64 {
        self.zeroed_to.load(Ordering::Acquire)
    }

    pub(crate) fn set_zeroed_to(&self, to: i64) {
        self.zeroed_to.store(to, Ordering::Release);
    }

    pub(crate) fn end(&self) -> i64 {
        self.base + self.size
    }

    pub(crate) fn region(&self) -> Option<Arc<Region>> {
        self.region.read().clone()
    }

    /// Maps the file for appends. Its first `published` bytes will not change.
    pub(crate) fn map(&self, published: usize) -> io::Result<Arc<Region>> {
        let region = self.descriptor.pin()?.map(published)?;
        *self.region.write() = Some(Arc::clone(&region));
        Ok(region)
    }

    /// Removes the mapping. Slices that are in use keep it alive.
    pub(crate) fn unmap(&self) {
        self.region.write().take();
    }

    /// Maps the pages of `[from, to)` as read-only, which makes the following sync cheaper.
    pub(crate) fn map_for_reading(&self, from: i64, to: i64) {
        if let Some(region) = self.region() {
            // An error is harmless, because pages are mapped again when they are read.
            let _ = region.map_for_reading(self.range_in_file(from, to));
        }
    }

    /// Syncs at least the range `[from, to)` of log offsets. Everything before `from` must be synced already.
    ///
    /// Syncing the whole file would also write the zeroed pages ahead of the log's end. The kernel write-protects each
    /// page that it has written to disk, so later appends would cause page faults there.
    pub(crate) fn sync_range(&self, from: i64, to: i64) -> io::Result<()> {
        let mut failure = self.sync_failure.lock();
        if let Some(reason) = &*failure {
            return Err(io::Error::other(reason.clone()));
        }
        // A file stays pinned until it is fully synced, so an unpinned one has nothing to sync.
        let Some(file) = self.descriptor.pinned() else {
            return Ok(());
        };
        let synced = self
            .region()
            .and_then(|region| region.sync(self.range_in_file(from, to)));
        synced
            .unwrap_or_else(|| file.sync_data())
            .inspect_err(|error| *failure = Some(error.to_string()))?;
        if to >= self.end() {
            self.descriptor.unpin();
        }
        Ok(())
    }

    fn range_in_file(&self, from: i64, to: i64) -> Range<usize> {
        let position = |at: i64| usize::try_from(at.min(self.end()) - self.base).unwrap_or(0);
        position(from)..position(to)
    }

    /// Asks the kernel, once, for more read-ahead. Call it only when the file is read by system calls, so that a file
    /// that is only appended to keeps the usual read-ahead for its page faults.
    pub(crate) fn expect_sequential_reads(&self) {
        if !self.sequential_hint.is_completed()
            && let Some(file) = self.descriptor.get()
        {
            self.sequential_hint
                .call_once(|| file.expect_sequential_reads());
        }
    }

    /// Reads from log offset `at`. Returns fewer bytes only at the end of the file.
    pub(crate) fn read(&self, at: i64, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_with(&*self.descriptor.get_or_open()?, at, buffer)
    }

    /// Reads only from the page cache. Also returns `WouldBlock` if the file is closed, because opening it may wait for
    /// the disk.
    pub(crate) fn read_nowait(&self, at: i64, buffer: &mut [u8]) -> io::Result<usize> {
        let file = self.descriptor.get().ok_or(io::ErrorKind::WouldBlock)?;
        file.read_at_nowait(buffer, self.position_of(at))
    }

    fn read_with(&self, file: &dyn DiskFile, at: i64, buffer: &mut [u8]) -> io::Result<usize> {
        match self.read_from {
            ReadFrom::Cache => file.read_at(buffer, self.position_of(at)),
            ReadFrom::Disk => file.read_at_uncached(buffer, self.position_of(at)),
        }
    }

    /// As [`LogFile::read`], but returns zeros for unreadable blocks and for the missing end of a short file. Returns
    /// the number of bytes and whether a block was skipped. Fails if the file cannot be opened.
    pub(crate) fn read_or_zeros(
        &self,
        at: i64,
        buffer: &mut [u8],
    ) -> Result<(usize, bool), StoreError> {
        let file = self.open()?;
        let available = usize::try_from(self.end() - at)
            .unwrap_or(0)
            .min(buffer.len());
        let buffer = buffer.get_mut(..available).unwrap_or_default();
        let mut skipped_block = false;
        if let Ok(len) = self.read_with(&*file, at, buffer) {
            buffer.get_mut(len..).unwrap_or_default().fill(0);
            return Ok((available, skipped_block));
        }
        let to_block_boundary = SALVAGE_BLOCK - self.position_of(at) as usize % SALVAGE_BLOCK;
        let (first, rest) = buffer.split_at_mut(to_block_boundary.min(available));
        let mut from = at;
        for block in std::iter::once(first).chain(rest.chunks_mut(SALVAGE_BLOCK)) {
            let len = self.read_with(&*file, from, block).unwrap_or_else(|_| {
                skipped_block = true;
                0
            });
            block.get_mut(len..).unwrap_or_default().fill(0);
            from += block.len() as i64;
        }
        Ok((available, skipped_block))
    }

    pub(crate) fn position_of(&self, at: i64) -> u64 {
        debug_assert!(at >= self.base && at <= self.end());
        u64::try_from(at - self.base).unwrap_or(0)
    }
}

impl fmt::Debug for LogFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(formatter)
    }
}
