//! The commit log: all messages in one sequence of bytes, divided into files of equal size (`MappedFileQueue` of
//! RocketMQ 4.9.8).
//!
//! Three offsets describe the log: `min` (the first byte) ≤ `flushed` (on disk up to here) ≤ `published` (readable up
//! to here, also called the max offset).

pub(crate) mod descriptor;
pub(crate) mod file;
pub(crate) mod folders;
pub(crate) mod preallocator;
pub mod resync;
pub mod scanner;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering, fence};

use bytes::Bytes;
use parking_lot::RwLock;

use self::file::LogFile;
use self::folders::LogFolders;
use crate::checkpoint::Checkpoint;
use crate::config::{FlushDiskType, StoreConfig};
use crate::counters::{Counters, add};
use crate::error::StoreError;
use crate::io::Disk;
use crate::offset::PhysicalOffset;
use crate::recent_records::RecentRecords;
use crate::region::PublishedBytes;
use crate::signal::Signal;
use crate::sync_monitor::SyncMonitor;

/// `average_flush_bytes` is a moving average over about this many flushes.
const AVERAGED_FLUSHES: i64 = 32;
/// A flush of fewer bytes holds only a few messages. `AVERAGED_FLUSHES` of them in a row end a burst.
const SMALL_FLUSH: i64 = 8 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogRead {
    /// The bytes. They stay valid while they are in use, even if the file is deleted.
    Found(Bytes),
    /// The bytes must be read from disk, and the caller does not allow waiting.
    WouldWait,
    /// The bytes were deleted or are not written yet.
    Absent,
}

/// The files of the log, and how far they are written. Shared by all readers.
#[derive(Debug)]
pub struct CommitLog {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) folders: LogFolders,
    pub(crate) counters: Arc<Counters>,
    pub(crate) syncs: SyncMonitor,
    pub(crate) recent_records: RecentRecords,
    checkpoint: Arc<Checkpoint>,
    file_size: i64,
    hot_window: i64,
    sync_flush: bool,
    files: RwLock<Vec<Arc<LogFile>>>,
    published: AtomicI64,
    flushed: AtomicI64,
    average_flush_bytes: AtomicI64,
    small_flushes_in_a_row: AtomicI64,
    /// Bytes from this offset on are read from the mapping.
    hot_from: AtomicI64,
    /// Messages beyond this offset are not dispatched, even if they are published. `i64::MAX` means no cap.
    dispatch_cap: AtomicI64,
    /// Store time of the newest message below `published`.
    last_store_timestamp: AtomicI64,
    grown: Signal,
    extended: Signal,
    flush_requested: Signal,
    flush_on_append: AtomicBool,
}

impl CommitLog {
    /// The log after recovery: everything below `end` is valid and on disk.
    pub(crate) fn new(
        config: &StoreConfig,
        disk: Arc<dyn Disk>,
        files: Vec<Arc<LogFile>>,
        end: i64,
        last_store_timestamp: i64,
        counters: Arc<Counters>,
        checkpoint: Arc<Checkpoint>,
    ) -> Self {
        Self {
            checkpoint,
            disk,
            folders: LogFolders::from_config(config),
            counters,
            syncs: SyncMonitor::default(),
            recent_records: RecentRecords::default(),
            file_size: config.mapped_file_size_commit_log as i64,
            hot_window: i64::try_from(config.hot_window_bytes).unwrap_or(i64::MAX),
            sync_flush: config.flush_disk_type == FlushDiskType::SyncFlush,
            files: RwLock::new(files),
            published: AtomicI64::new(end),
            flushed: AtomicI64::new(end),
            average_flush_bytes: AtomicI64::new(0),
            small_flushes_in_a_row: AtomicI64::new(0),
            hot_from: AtomicI64::new(end),
            dispatch_cap: AtomicI64::new(i64::MAX),
            last_store_timestamp: AtomicI64::new(last_store_timestamp),
            grown: Signal::default(),
            extended: Signal::default(),
            flush_requested: Signal::default(),
            flush_on_append: AtomicBool::new(
                config.flush_disk_type == FlushDiskType::SyncFlush
                    || !config.flush_commit_log_timed,
            ),
        }
    }

    #[must_use]
    pub fn file_size(&self) -> i64 {
        self.file_size
    }

    /// Offset of the first byte; -1 if there are no files.
    #[must_use]
    pub fn min_offset(&self) -> PhysicalOffset {
        PhysicalOffset(self.files.read().first().map_or(-1, |file| file.base))
    }

    /// Offset after the last readable byte.
    #[must_use]
    pub fn max_offset(&self) -> PhysicalOffset {
        PhysicalOffset(self.published.load(Ordering::Acquire))
    }

    /// The log is on disk up to here.
    #[must_use]
    pub fn flushed_offset(&self) -> PhysicalOffset {
        PhysicalOffset(self.flushed.load(Ordering::Acquire))
    }

    /// Consumers may see messages up to here. With `SYNC_FLUSH` they must be on disk, so that no crash can remove a
    /// message that was consumed. [`CommitLog::set_dispatch_cap`] can limit it further.
    #[must_use]
    pub fn dispatch_limit(&self) -> PhysicalOffset {
        let readable = if self.sync_flush {
            self.flushed_offset()
        } else {
            self.max_offset()
        };
        readable.min(PhysicalOffset(self.dispatch_cap.load(Ordering::Acquire)))
    }

    /// The dispatch limit is the lower of two bounds: the readable end and the cap. The caller has just changed one of
    /// them from `old_bound`. Notifies `grown` if the limit is now beyond that value.
    fn notify_if_limit_passes(&self, old_bound: i64) {
        // If two threads raise the two bounds at once, this fence lets at least one of them see both changes.
        fence(Ordering::SeqCst);
        if self.dispatch_limit().get() > old_bound {
            self.grown.notify_after_fence();
        }
    }

    pub(crate) fn is_sync_flush(&self) -> bool {
        self.sync_flush
    }

    /// Keeps messages beyond `cap` from being dispatched. With `SYNC_MASTER`, `cap` is the offset that an in-sync slave
    /// has acknowledged. `None` removes the limit.
    pub fn set_dispatch_cap(&self, cap: Option<PhysicalOffset>) {
        let cap = cap.map_or(i64::MAX, PhysicalOffset::get);
        self.notify_if_limit_passes(self.dispatch_cap.swap(cap, Ordering::AcqRel));
    }

    /// Notified when [`CommitLog::dispatch_limit`] has increased.
    #[must_use]
    pub fn grown(&self) -> &Signal {
        &self.grown
    }

    /// Notified whenever [`CommitLog::max_offset`] has increased. Slaves that copy the log need this signal, because
    /// [`CommitLog::grown`] is not notified when the appending thread dispatches its messages itself.
    #[must_use]
    pub fn extended(&self) -> &Signal {
        &self.extended
    }

    pub(crate) fn flush_requested(&self) -> &Signal {
        &self.flush_requested
    }

    pub(crate) fn notify_appended(&self) {
        self.extended.notify();
        // With `SYNC_FLUSH`, the dispatcher has no work until the sync has ended.
        if !self.sync_flush {
            self.grown.notify_after_fence();
        }
        self.notify_flusher();
    }

    pub(crate) fn notify_flusher(&self) {
        if self.flush_on_append.load(Ordering::Relaxed) {
            self.flush_requested.notify();
        }
    }

    /// Sets whether the flush thread is notified after each append. Otherwise it checks the log regularly.
    pub(crate) fn set_flush_on_append(&self, on: bool) {
        self.flush_on_append.store(on, Ordering::Relaxed);
    }

    /// Store time of the newest message, ms; 0 if none is known.
    #[must_use]
    pub fn last_store_timestamp(&self) -> i64 {
        self.last_store_timestamp.load(Ordering::Acquire)
    }

    /// The start of the file after the one that contains `at`.
    #[must_use]
    pub fn next_file_start(&self, at: PhysicalOffset) -> PhysicalOffset {
        PhysicalOffset(at.get() - at.get().rem_euclid(self.file_size) + self.file_size)
    }

    /// Whether bytes from `at` on are read from memory, without a file access.
    #[must_use]
    pub fn is_hot(&self, at: PhysicalOffset) -> bool {
        at.get() >= self.hot_from.load(Ordering::Acquire)
    }

    /// All hot bytes from `at` to the end of the file or of the published part. `None` if `at` is not hot. This
    /// allocates once, and slices of the result allocate nothing.
    #[must_use]
    pub fn hot_span(&self, at: PhysicalOffset) -> Option<Bytes> {
        self.hot_bytes(at).map(Bytes::from_owner)
    }

    /// As [`CommitLog::hot_span`], without an allocation.
    pub(crate) fn hot_bytes(&self, at: PhysicalOffset) -> Option<PublishedBytes> {
        if !self.is_hot(at) {
            return None;
        }
        let file = self.file_at(at.get())?;
        let end = file.end().min(self.published.load(Ordering::Acquire));
        let (from, to) = (
            usize::try_from(at.get() - file.base).ok()?,
            usize::try_from(end - file.base).ok()?,
        );
        if from >= to {
            return None;
        }
        file.region()?.span(from..to)
    }

    /// Reads `len` bytes at `at`, which must be in one file. Hot bytes are slices of the mapping. Cold bytes are copied
    /// from the file: at once if the page cache has them, otherwise only if `may_wait` is set.
    ///
    /// # Errors
    /// When the read fails. Other ranges of the log may still be readable.
    pub fn read(
        &self,
        at: PhysicalOffset,
        len: usize,
        may_wait: bool,
    ) -> Result<LogRead, StoreError> {
        if let Some(span) = self.hot_span(at) {
            return Ok(if len <= span.len() {
                LogRead::Found(span.slice(..len))
            } else {
                LogRead::Absent
            });
        }
        let Some(file) = self.file_at(at.get()) else {
            return Ok(LogRead::Absent);
        };
        let end = file.end().min(self.published.load(Ordering::Acquire));
        if i64::try_from(len).map_or(true, |len| len > end - at.get()) {
            return Ok(LogRead::Absent);
        }
        let mut buffer = vec![0; len];
        match Self::read_file(&file, at.get(), &mut buffer, may_wait) {
            Ok(true) => Ok(LogRead::Found(buffer.into())),
            Ok(false) => Ok(LogRead::WouldWait),
            Err(error) => Err(StoreError::io(&file.path, "read", error)),
        }
    }

    /// As [`CommitLog::read`], for cold bytes. Copies them into the caller's buffer and returns how many there were, up
    /// to the end of the file or of the published part. `None` if it would have to wait.
    pub fn read_cold(
        &self,
        at: PhysicalOffset,
        buffer: &mut [u8],
        may_wait: bool,
    ) -> Result<Option<usize>, StoreError> {
        let Some(file) = self.file_at(at.get()) else {
            return Ok(Some(0));
        };
        let end = file.end().min(self.published.load(Ordering::Acquire));
        let len = usize::try_from(end - at.get())
            .unwrap_or(0)
            .min(buffer.len());
        let buffer = buffer.get_mut(..len).unwrap_or_default();
        file.expect_sequential_reads();
        match Self::read_file(&file, at.get(), buffer, may_wait) {
            Ok(is_filled) => Ok(is_filled.then_some(len)),
            Err(error) => Err(StoreError::io(&file.path, "read", error)),
        }
    }

    /// Fills `buffer`. Returns false if it would have to wait.
    fn read_file(file: &LogFile, at: i64, buffer: &mut [u8], may_wait: bool) -> io::Result<bool> {
        let len = if may_wait {
            file.read(at, buffer)?
        } else {
            match file.read_nowait(at, buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                // Only a part was available without waiting.
                Ok(len) if len < buffer.len() => return Ok(false),
                len => len?,
            }
        };
        if len < buffer.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(true)
    }

    /// Deletes the oldest file, unless it is the only one. Returns its path and the new first offset. Slices that are
    /// in use stay valid.
    ///
    /// # Errors
    /// When the file cannot be deleted; then it stays part of the log.
    pub fn delete_oldest_file(&self) -> Result<Option<(PathBuf, PhysicalOffset)>, StoreError> {
        let (oldest, next) = match self.files.read().as_slice() {
            [oldest, next, ..] => (Arc::clone(oldest), next.base),
            _ => return Ok(None),
        };
        if oldest.end() > self.max_offset().get() {
            return Ok(None);
        }
        // Record the new start first, or recovery after a crash would report the file as lost. If that write fails,
        // delete the file anyway: the disk may be full, and the deletion is what frees it.
        self.checkpoint.set_log_start(next);
        if let Err(error) = self.checkpoint.write() {
            tracing::warn!(%error, "the checkpoint gets the new start of the log later");
        }
        oldest.keep_open();
        self.disk
            .remove_file(&oldest.path)
            .map_err(|error| StoreError::io(&oldest.path, "remove", error))?;
        self.files.write().retain(|file| file.base != oldest.base);
        Ok(Some((oldest.path.clone(), PhysicalOffset(next))))
    }

    /// Path, first offset and end offset of each file, ascending.
    #[must_use]
    pub fn file_list(&self) -> Vec<(PathBuf, PhysicalOffset, PhysicalOffset)> {
        let entry = |file: &Arc<LogFile>| {
            (
                file.path.clone(),
                PhysicalOffset(file.base),
                PhysicalOffset(file.end()),
            )
        };
        self.files.read().iter().map(entry).collect()
    }

    /// When a file of [`CommitLog::file_list`] was last written to.
    ///
    /// # Errors
    /// When the file cannot be opened, or its metadata cannot be read.
    pub fn file_modified(
        &self,
        start: PhysicalOffset,
    ) -> Result<Option<std::time::SystemTime>, StoreError> {
        let Some(file) = self.file_at(start.get()) else {
            return Ok(None);
        };
        file.open()?
            .modified()
            .map(Some)
            .map_err(|error| StoreError::io(&file.path, "stat", error))
    }

    pub(crate) fn file_at(&self, at: i64) -> Option<Arc<LogFile>> {
        let files = self.files.read();
        let index = files.partition_point(|file| file.end() <= at);
        files.get(index).filter(|file| file.base <= at).cloned()
    }

    /// Files that overlap a range, ascending.
    pub(crate) fn files_in(&self, from: i64, to: i64) -> Vec<Arc<LogFile>> {
        let files = self.files.read();
        let candidates = files
            .iter()
            .skip(files.partition_point(|file| file.end() <= from));
        candidates
            .take_while(|file| file.base < to)
            .cloned()
            .collect()
    }

    pub(crate) fn push_file(&self, file: Arc<LogFile>) {
        let mut files = self.files.write();
        debug_assert!(files.last().is_none_or(|last| last.end() <= file.base));
        if files.is_empty() {
            self.checkpoint.set_log_start(file.base);
        }
        files.push(file);
    }

    /// Makes everything below `end` visible to readers. The caller must first publish these bytes in the file's memory
    /// mapping (`RegionWriter::publish`).
    pub(crate) fn publish(&self, end: i64, last_store_timestamp: i64) {
        debug_assert!(
            end >= self.published.load(Ordering::Relaxed),
            "the log only grows"
        );
        self.last_store_timestamp
            .store(last_store_timestamp, Ordering::Release);
        self.published.store(end, Ordering::Release);
        self.assert_order(None);
    }

    pub(crate) fn set_flushed(&self, end: i64) {
        let old_end = self.flushed.fetch_max(end, Ordering::AcqRel);
        let bytes = end - old_end;
        // Only one flush runs at a time, so these figures need no atomic read-modify-write.
        let small_flushes = match bytes < SMALL_FLUSH {
            true => self.small_flushes_in_a_row.load(Ordering::Relaxed) + 1,
            false => 0,
        };
        self.small_flushes_in_a_row
            .store(small_flushes, Ordering::Relaxed);
        let mut average = self.average_flush_bytes();
        // The huge flushes of a burst would dominate the average for long after its end.
        if self.has_only_small_flushes() {
            average = average.min(SMALL_FLUSH);
        }
        self.average_flush_bytes.store(
            average + (bytes - average) / AVERAGED_FLUSHES,
            Ordering::Relaxed,
        );
        self.assert_order(None);
        self.notify_if_limit_passes(old_end);
    }

    pub(crate) fn has_only_small_flushes(&self) -> bool {
        self.small_flushes_in_a_row.load(Ordering::Relaxed) >= AVERAGED_FLUSHES
    }

    pub(crate) fn average_flush_bytes(&self) -> i64 {
        self.average_flush_bytes.load(Ordering::Relaxed)
    }

    /// Checks the order of the log's offsets in debug builds. The dispatcher gives the offset up to which it has
    /// `dispatched`. All offsets only grow, so the lower one of each pair is read first.
    pub(crate) fn assert_order(&self, dispatched: Option<PhysicalOffset>) {
        if !cfg!(debug_assertions) {
            return;
        }
        let min = self.min_offset();
        let hot = PhysicalOffset(self.hot_from.load(Ordering::Acquire));
        let flushed = self.flushed_offset();
        let appended = self.max_offset();
        assert!(
            min.max(hot).max(flushed) <= appended,
            "the log ends at {appended:?}, before its start {min:?}, hot window {hot:?} or flushed offset {flushed:?}"
        );
        let readable = if self.sync_flush { flushed } else { appended };
        assert!(
            dispatched <= Some(readable),
            "{dispatched:?} is dispatched, but consumers may read only up to {readable:?}"
        );
    }

    /// Sets the first offset of an empty log, for a slave that starts in the middle of its master's log.
    pub(crate) fn begin_at(&self, at: i64) {
        debug_assert!(self.files.read().is_empty());
        for offset in [&self.hot_from, &self.flushed, &self.published] {
            offset.store(at, Ordering::Release);
        }
    }

    /// Moves the start of the hot window forward, and releases the mapped pages before it.
    ///
    /// Keeping the whole log mapped would make pulls of old messages about a quarter cheaper. But a disk error would
    /// then end the process (`SIGBUS`), and a page fault would stall all connections of the reading thread.
    pub(crate) fn evict_old_pages(&self) {
        let old_start = self.hot_from.load(Ordering::Acquire);
        let new_start = self
            .published
            .load(Ordering::Acquire)
            .saturating_sub(self.hot_window)
            .max(old_start);
        // A step smaller than both a file and 1/16 of the window is not worth a system call.
        if new_start - old_start < (self.hot_window / 16).min(self.file_size) {
            return;
        }
        self.hot_from.store(new_start, Ordering::Release);
        for file in self.files_in(old_start, new_start) {
            if file.end() <= new_start {
                file.unmap();
            } else if let (Some(region), Ok(end)) =
                (file.region(), usize::try_from(new_start - file.base))
            {
                let start = usize::try_from(old_start - file.base).unwrap_or(0);
                region.release(start..end);
            }
        }
        add(
            &self.counters.released_bytes,
            u64::try_from(new_start - old_start).unwrap_or(0),
        );
    }
}
