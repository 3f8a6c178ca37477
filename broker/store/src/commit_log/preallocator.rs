//! Prepares files and memory pages before they are needed, so that an append never creates a file, causes a page fault
//! or waits for a disk. One thread prepares pages, and another creates the next file. They are separate because syncing
//! a new file may take a second on a busy disk, and pages are needed meanwhile.
//!
//! An append may write up to the log offset `ready_until`. This offset can be in the spare, which is allocated, synced
//! and mapped before the current file is full. The distance from the log's end to `ready_until` is short while few
//! messages arrive, and doubles whenever appends use up the prepared pages quickly.
//!
//! An append first takes a `ticket`, and then calls `check_ready` for its pages, and `check_spare` and `take_spare` if
//! it needs the next file. If they are not ready, its caller waits with the ticket (`wait`, or `changed_since` in async
//! code) and tries again. After writing, the append calls `on_appended`.
//!
//! Preparing a page means writing zeros to it and *populating* it: faulting it into the file's mapping.
//!
//! With `SYNC_FLUSH` the zeros are also synced. Overwriting blocks that are already on disk changes no file system
//! metadata, so each later flush is a single write. But the disk then writes every byte twice, which pays off only for
//! small flushes. So the zeros are not synced while flushes are large. When such a burst ends, its unused pages are
//! *taken back* and prepared again, because they are cached in large pieces (see `SYNCED_PIECE`).
//!
//! Syncing zeros in the current file would delay its flushes. So a file is zeroed and synced while it is still the
//! spare. The current file is zeroed only if it is the first since startup, or if appends overtake the zeroing.
//!
//! The page thread also evicts old pages, see `CommitLog::evict_old_pages`.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::task::Waker;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::CommitLog;
use super::file::LogFile;
use super::folders;
use crate::config::StoreConfig;
use crate::counters::add;
use crate::error::{Refusal, StoreError};
use crate::gate::Gate;
use crate::io;
use crate::region::{Populate, Region, RegionWriter};
use crate::signal::Signal;
use crate::thread;

/// Pages are prepared in steps of this many bytes.
const STEP: i64 = 1 << 20;
/// Every step ends at a multiple of this, which is the size of one write of zeros ([`io::write_zeros`]). The kernel
/// then allocates, writes back and maps the memory in pieces of that size.
const STEP_ALIGNMENT: i64 = io::ZEROS_LEN as i64;
/// As [`STEP`], but for `SYNC_FLUSH`, where each step is synced. A flush may have to wait behind a whole step.
const SYNCED_STEP: i64 = 512 << 10;
/// Synced zeros are written in pieces of this size. Linux may cache each piece as one large page (a folio), and writes
/// all of a mapped folio to disk if one byte has changed. So even a tiny flush writes this many bytes.
const SYNCED_PIECE: usize = 4 << 10;
/// If the average flush has at least this many bytes, synced zeros cost more time than they save.
const LARGE_FLUSH: i64 = 32 << 10;
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// If pages are needed again within this time, the load is high.
const HIGH_LOAD_INTERVAL: Duration = Duration::from_millis(20);
/// If no pages are needed for this time, there is no load.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Unsynced log files stay open. They may take up `1 / UNSYNCED_DIVISOR` of the cache of open files.
const UNSYNCED_DIVISOR: usize = 8;

enum SpareStep {
    Created,
    Failed,
    NotNeeded { free_file_count: i64 },
}

/// The version of the preallocator's state that an append saw before it found no room. Waiting with the ticket returns
/// at once if the state has changed since, so no wake-up is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoomTicket(u64);

#[derive(Debug)]
pub(crate) struct PreallocatedFile {
    pub(crate) file: Arc<LogFile>,
    pub(crate) writer: RegionWriter,
}

#[derive(Debug)]
pub(crate) struct Preallocator {
    log: Arc<CommitLog>,
    /// Makes the store refuse writes after a failed sync.
    gate: Arc<Gate>,
    min_ahead_bytes: i64,
    max_ahead_bytes: i64,
    ready_until: AtomicI64,
    /// Appends need pages up to this offset, and write nothing beyond it.
    requested_until: AtomicI64,
    /// With `SYNC_FLUSH`, the end of the pages that were prepared in large pieces.
    large_pieces_until: AtomicI64,
    /// When appends reach this offset, more pages must be prepared.
    wake_at: AtomicI64,
    /// The disk has room for the log up to this offset.
    space_limit: AtomicI64,
    /// Counts changes of the state. A `RoomTicket` holds one of its values.
    generation: AtomicU64,
    page_signal: Signal,
    pages_requested: AtomicBool,
    spare_requested: Signal,
    stop: AtomicBool,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    spare: Option<PreallocatedFile>,
    /// Offset of the next spare file. `None` until a slave knows where its log starts.
    next_base: Option<i64>,
    /// Why no pages can be prepared at present.
    page_refusal: Option<Arc<Refusal>>,
    /// Why the next file cannot be created at present.
    spare_refusal: Option<Arc<Refusal>>,
    wakers: Vec<Waker>,
}

impl State {
    fn missing_spare_base(&self) -> Option<i64> {
        self.next_base.filter(|_| self.spare.is_none())
    }

    /// Checks that the spare exists and starts at log offset `base`. `Err(None)` means that it is still being created,
    /// and `Err(Some(reason))` that creating it has failed.
    fn check_spare(&self, base: i64) -> Result<(), Option<Arc<Refusal>>> {
        let starts_at_base = |spare: &PreallocatedFile| spare.file.base == base;
        if self.spare.as_ref().is_some_and(starts_at_base) {
            Ok(())
        } else {
            Err(self.spare_refusal.clone())
        }
    }
}

impl Preallocator {
    /// The next file will start at `next_base`.
    pub(crate) fn new(
        log: Arc<CommitLog>,
        gate: Arc<Gate>,
        config: &StoreConfig,
        next_base: Option<i64>,
    ) -> Self {
        let at_least_a_page = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX).max(4096);
        let end = log.max_offset().get();
        Self {
            min_ahead_bytes: at_least_a_page(config.populate_idle_bytes),
            max_ahead_bytes: at_least_a_page(
                config.populate_load_bytes.max(config.populate_idle_bytes),
            ),
            log,
            gate,
            ready_until: AtomicI64::new(end),
            requested_until: AtomicI64::new(0),
            large_pieces_until: AtomicI64::new(0),
            wake_at: AtomicI64::new(i64::MAX),
            space_limit: AtomicI64::new(i64::MAX),
            generation: AtomicU64::new(0),
            page_signal: Signal::default(),
            pages_requested: AtomicBool::new(true),
            spare_requested: Signal::default(),
            stop: AtomicBool::new(false),
            state: Mutex::new(State {
                next_base,
                ..State::default()
            }),
            changed: Condvar::new(),
        }
    }

    pub(crate) fn start(self: &Arc<Self>) -> Result<Vec<JoinHandle<()>>, StoreError> {
        Ok(vec![
            thread::spawn("store-pages", self, Self::run_pages)?,
            thread::spawn("store-spare", self, Self::run_spares)?,
        ])
    }

    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.page_signal.notify();
        self.spare_requested.notify();
        self.update_and_notify(|_| {});
    }

    /// Removes the empty spare file. The threads must have ended.
    pub(crate) fn remove_spare(&self) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        let Some(spare) = &state.spare else {
            return Ok(());
        };
        let path = &spare.file.path;
        self.log
            .disk
            .remove_file(path)
            .map_err(|error| StoreError::io(path, "remove", error))?;
        state.spare = None;
        Ok(())
    }

    /// Checks that pages up to `end` are ready, and requests them if not. `Err(None)` means that they are being
    /// prepared, and `Err(Some(reason))` that preparing them has failed.
    pub(crate) fn check_ready(&self, end: i64) -> Result<(), Option<Arc<Refusal>>> {
        // `take_back_pages` does the same in the opposite order, so at least one of the two sees the other's change.
        self.requested_until.fetch_max(end, Ordering::SeqCst);
        if end <= self.ready_until.load(Ordering::SeqCst) {
            return Ok(());
        }
        self.wake_page_thread();
        Err(self.state.lock().page_refusal.clone())
    }

    /// Wakes the page thread if prepared pages run low, or are to be taken back.
    pub(crate) fn on_appended(&self, end: i64) {
        if end >= self.wake_at.load(Ordering::Relaxed) || self.has_pages_to_take_back() {
            self.wake_page_thread();
        }
    }

    pub(crate) fn check_spare(&self, base: i64) -> Result<(), Option<Arc<Refusal>>> {
        self.state.lock().check_spare(base)
    }

    /// The log offset up to which the disk had room at the last measurement.
    pub(crate) fn space_limit(&self) -> i64 {
        self.space_limit.load(Ordering::Relaxed)
    }

    /// The refusal for an append that would use the disk's reserve, which is kept for the records that must be
    /// rewritten before the oldest file can be deleted.
    pub(crate) fn no_space_refusal(&self, file: &LogFile) -> Arc<Refusal> {
        let spare_refusal = self.state.lock().spare_refusal.clone();
        spare_refusal.unwrap_or_else(|| {
            Arc::new(Refusal {
                path: file.path.clone(),
                reason:
                    "No space left for another log file. The rest is kept to free the oldest one"
                        .into(),
                until_restart: false,
            })
        })
    }

    /// Errors are those of `Preallocator::check_spare`.
    pub(crate) fn take_spare(&self, base: i64) -> Result<PreallocatedFile, Option<Arc<Refusal>>> {
        let mut state = self.state.lock();
        state.check_spare(base)?;
        let spare = state.spare.take().ok_or(None)?;
        state.next_base = Some(spare.file.end());
        drop(state);
        self.spare_requested.notify();
        self.wake_page_thread();
        Ok(spare)
    }

    /// Lets an empty log start with the file at offset `at`. Returns false if its start is already known.
    pub(crate) fn begin_at(&self, at: i64) -> bool {
        {
            let mut state = self.state.lock();
            if state.next_base.is_some() {
                return false;
            }
            state.next_base = Some(at);
        }
        self.ready_until.store(at, Ordering::Release);
        self.spare_requested.notify();
        self.wake_page_thread();
        true
    }

    /// Take the ticket before checking for room.
    pub(crate) fn ticket(&self) -> RoomTicket {
        RoomTicket(self.generation.load(Ordering::Acquire))
    }

    /// Returns true if the state has changed since the ticket was issued. Otherwise `waker` is woken at the next
    /// change.
    pub(crate) fn changed_since(&self, ticket: RoomTicket, waker: &Waker) -> bool {
        let mut state = self.state.lock();
        let changed = self.ticket() != ticket;
        if !changed && !state.wakers.iter().any(|known| known.will_wake(waker)) {
            state.wakers.push(waker.clone());
        }
        changed
    }

    /// Waits until the state has changed since the ticket was issued. Returns false if `deadline` passes first.
    pub(crate) fn wait(&self, ticket: RoomTicket, deadline: Instant) -> bool {
        if self.log.disk.is_without_threads() {
            self.run_inline();
            return self.ticket() != ticket;
        }
        let mut state = self.state.lock();
        while self.ticket() == ticket {
            if self.changed.wait_until(&mut state, deadline).timed_out() {
                return self.ticket() != ticket;
            }
        }
        true
    }

    /// Runs the pending work of both threads on the caller's thread, for a simulated store without threads.
    pub(crate) fn run_inline(&self) {
        if self.stop.load(Ordering::Acquire) {
            return;
        }
        self.ensure_spare();
        while self.prepare_step_or_refuse(self.min_ahead_bytes) == Some(true) {}
    }

    /// Returns whether `prepare_step` had work to do, or `None` if it failed. Appends that lack pages are then refused
    /// with its error.
    fn prepare_step_or_refuse(&self, ahead: i64) -> Option<bool> {
        match self.prepare_step(ahead) {
            Ok(has_worked) => {
                if has_worked && self.state.lock().page_refusal.is_some() {
                    self.update_and_notify(|state| state.page_refusal = None);
                }
                Some(has_worked)
            }
            Err(refusal) => {
                self.update_and_notify(|state| state.page_refusal = Some(Arc::new(refusal)));
                None
            }
        }
    }

    fn wake_page_thread(&self) {
        self.pages_requested.store(true, Ordering::Release);
        self.page_signal.notify();
    }

    fn update_and_notify<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
        let mut state = self.state.lock();
        let result = change(&mut state);
        self.generation.fetch_add(1, Ordering::AcqRel);
        let wakers = std::mem::take(&mut state.wakers);
        drop(state);
        self.changed.notify_all();
        wakers.into_iter().for_each(Waker::wake);
        result
    }

    fn run_spares(&self) {
        while !self.stop.load(Ordering::Acquire) {
            match self.ensure_spare() {
                SpareStep::Created => self.wake_page_thread(),
                SpareStep::Failed => {
                    self.spare_requested
                        .wait(RETRY_BACKOFF, || self.stop.load(Ordering::Acquire));
                }
                SpareStep::NotNeeded { free_file_count } => {
                    // While the disk has no room for another file, measure it more often, to notice freed space soon.
                    let timeout = if free_file_count == 0 {
                        RETRY_BACKOFF
                    } else {
                        IDLE_INTERVAL
                    };
                    self.spare_requested.wait(timeout, || {
                        self.stop.load(Ordering::Acquire)
                            || self.state.lock().missing_spare_base().is_some()
                    });
                }
            }
        }
    }

    fn ensure_spare(&self) -> SpareStep {
        let missing_base = self.state.lock().missing_spare_base();
        let created = missing_base.map(|base| self.make_spare(base));
        let is_out_of_space = matches!(&created, Some(Err(error)) if error.lacks_space());
        let free_file_count = self.update_space_limit(is_out_of_space);
        match created {
            Some(Ok(())) => SpareStep::Created,
            Some(Err(error)) => {
                let mut refusal = refusal_of(error);
                if is_out_of_space {
                    refusal.reason += &format!(
                        ". A log file needs {} bytes: free space, or give a new store a smaller \
                         mappedFileSizeCommitLog",
                        self.log.file_size()
                    );
                }
                self.update_and_notify(|state| state.spare_refusal = Some(Arc::new(refusal)));
                SpareStep::Failed
            }
            None => SpareStep::NotNeeded { free_file_count },
        }
    }

    /// Updates `space_limit`. Returns how many more files the disk has room for: 0 if creating one has just failed for
    /// lack of space.
    fn update_space_limit(&self, is_out_of_space: bool) -> i64 {
        let size = self.log.file_size();
        let files_that_fit_in = |folder: &std::path::PathBuf| match self.log.disk.space(folder) {
            Ok(space) if space.total > 0 => i64::try_from(space.usable).unwrap_or(i64::MAX) / size,
            // If the free space is unknown, assume no limit.
            _ => i64::MAX,
        };
        // Folders may share a disk, so their room is not added up.
        let max_files = self
            .log
            .folders
            .writable()
            .iter()
            .map(files_that_fit_in)
            .max();
        let free_file_count = if is_out_of_space {
            0
        } else {
            max_files.unwrap_or(0)
        };
        let state = self.state.lock();
        let spare_end = state.spare.as_ref().map(|spare| spare.file.end());
        if let Some(end) = spare_end.or(state.next_base) {
            let limit = end.saturating_add(free_file_count.saturating_mul(size));
            self.space_limit.store(limit, Ordering::Relaxed);
        }
        free_file_count
    }

    fn run_pages(&self) {
        let mut ahead = self.min_ahead_bytes;
        let mut last_refill = Instant::now();
        while !self.stop.load(Ordering::Acquire) {
            self.pages_requested.store(false, Ordering::Release);
            self.log.evict_old_pages();
            let timeout = match self.prepare_step_or_refuse(ahead) {
                Some(true) => continue,
                Some(false) => IDLE_INTERVAL,
                None => RETRY_BACKOFF,
            };
            let refilled = Instant::now();
            let was_woken = self.page_signal.wait(timeout, || {
                self.pages_requested.load(Ordering::Acquire) || self.stop.load(Ordering::Acquire)
            });
            // Prepare further ahead if this refill has closely followed the previous one.
            ahead = match refilled.duration_since(last_refill) {
                gap if gap < HIGH_LOAD_INTERVAL && was_woken => {
                    ahead.saturating_mul(2).min(self.max_ahead_bytes)
                }
                _ if !was_woken => self.min_ahead_bytes,
                _ => ahead,
            };
            if self.has_pages_to_take_back() {
                ahead = self.min_ahead_bytes;
            }
            last_refill = refilled;
        }
    }

    /// Does one step of work, and returns false if there is none. Pages come before the zeroing of the spare, because
    /// appends need them sooner.
    pub(crate) fn prepare_step(&self, ahead: i64) -> Result<bool, Refusal> {
        Ok(self.take_back_pages()? || self.prepare_pages(ahead)? || self.zero_spare()?)
    }

    fn has_pages_to_take_back(&self) -> bool {
        self.log.has_only_small_flushes()
            && self.large_pieces_until.load(Ordering::Relaxed)
                > align_up(self.requested_until.load(Ordering::Relaxed))
    }

    /// Moves `ready_until` back to what appends have requested, and drops the later pages from the page cache. Returns
    /// false if no burst has left such pages.
    fn take_back_pages(&self) -> Result<bool, Refusal> {
        if !self.has_pages_to_take_back() {
            return Ok(false);
        }
        self.large_pieces_until.store(0, Ordering::Relaxed);
        let to = self.ready_until.load(Ordering::Acquire);
        let requested = || {
            let requested_until = self.requested_until.load(Ordering::SeqCst);
            align_up(requested_until.max(self.log.max_offset().get())).min(to)
        };
        self.ready_until.store(requested(), Ordering::SeqCst);
        // An append may just have been allowed further pages. Any later one sees the lower limit.
        let mut from = requested();
        self.ready_until.store(from, Ordering::Release);
        self.update_and_notify(|_| {});
        while from < to
            && let Some((file, _)) = self.file_for(from)
        {
            let end = to.min(file.end());
            file.set_zeroed_to(file.zeroed_to().min(from));
            file.open()
                .map_err(refusal_of)?
                .zero(file.position_of(from), (end - from) as u64)
                .map_err(|error| page_refusal_of(&file, &error))?;
            from = end;
        }
        Ok(true)
    }

    fn syncs_zeros(&self) -> bool {
        self.log.is_sync_flush() && self.log.average_flush_bytes() < LARGE_FLUSH
    }

    /// With `SYNC_FLUSH`, fills the next part of the spare with zeros, at the rate at which the current file is filled.
    /// Returns false if there is nothing to do.
    fn zero_spare(&self) -> Result<bool, Refusal> {
        let spare = self
            .state
            .lock()
            .spare
            .as_ref()
            .map(|spare| Arc::clone(&spare.file));
        let Some(file) = spare.filter(|_| self.syncs_zeros()) else {
            return Ok(false);
        };
        // Zero as many bytes of the spare as are `used` in the current file, plus a lead of `max_ahead_bytes`.
        let current_file_base = file.base - file.size;
        let used = (self.log.max_offset().get() - current_file_base).max(0);
        let from = file.zeroed_to();
        if from >= file.end() || from - file.base > used.saturating_add(self.max_ahead_bytes) {
            return Ok(false);
        }
        self.zero_and_sync(&file, (from + SYNCED_STEP).min(file.end()))?;
        Ok(true)
    }

    /// Fills a file with zeros up to the log offset `to`, and syncs it. Skips what is already zeroed, and everything
    /// below `ready_until`, where appends may have written.
    fn zero_and_sync(&self, file: &LogFile, to: i64) -> Result<(), Refusal> {
        let from = file
            .zeroed_to()
            .max(self.ready_until.load(Ordering::Acquire).min(file.end()));
        if from >= to {
            return Ok(());
        }
        write_zeros(file, from, to, SYNCED_PIECE)?;
        if let Err(error) = file.open().map_err(refusal_of)?.sync_data() {
            // The kernel reports a write-back error only once, and this sync has consumed it. If the error concerned
            // appended messages, their own sync would now wrongly succeed. So the store must refuse further messages.
            return Err((*self.gate.fail(&file.path, format!("sync failed: {error}"))).clone());
        }
        file.set_zeroed_to(to);
        Ok(())
    }

    /// Syncs the file that lies `max_unsynced + 1` files before the one at `new_base`, unless a flush has done so
    /// already. This limits the number of open files, because a file stays open until it is synced, and thousands of
    /// small files can fill up between two flushes.
    fn limit_unsynced_files(&self, new_base: i64) {
        let max_unsynced =
            (self.log.disk.file_caches().log.capacity() / UNSYNCED_DIVISOR).max(2) as i64;
        if let Some(file) = self
            .log
            .file_at(new_base - (max_unsynced + 1) * self.log.file_size())
            && let Err(error) = file.sync_range(file.base, file.end())
        {
            self.gate.fail(&file.path, format!("sync failed: {error}"));
        }
    }

    pub(crate) fn make_spare(&self, base: i64) -> Result<(), StoreError> {
        self.limit_unsynced_files(base);
        let size = self.log.file_size();
        let created = match self
            .log
            .folders
            .path_for_new_file(&*self.log.disk, base, size)
        {
            Some(path) => folders::create(&self.log.disk, &path, base, size).and_then(|file| {
                let region = file
                    .map(0)
                    .map_err(|error| StoreError::io(&path, "map", error))?;
                Ok((file, region))
            }),
            None => Err(StoreError::Config {
                key: "storePathCommitLog",
                value: String::new(),
                reason: "every folder is also in readOnlyCommitLogStorePaths".into(),
            }),
        };
        match created {
            Ok((file, region)) => {
                let spare = region.writer().map(|writer| PreallocatedFile {
                    file: Arc::new(file),
                    writer,
                });
                add(&self.log.counters.files_made, 1);
                self.update_and_notify(|state| {
                    state.spare = spare;
                    state.spare_refusal = None;
                });
                Ok(())
            }
            Err(error) => {
                add(&self.log.counters.files_not_made, 1);
                Err(error)
            }
        }
    }

    /// Advances `ready_until` by one step, towards `ahead` bytes after the log's end. Returns false if enough pages are
    /// ready.
    fn prepare_pages(&self, ahead: i64) -> Result<bool, Refusal> {
        let from = self.ready_until.load(Ordering::Acquire);
        let log_end = self.log.max_offset().get();
        let requested_until = self.requested_until.load(Ordering::Acquire);
        let target = log_end.saturating_add(ahead).max(requested_until);
        // Appends wake this thread again when only half of `ahead` is left.
        self.wake_at.store(
            from.saturating_sub(ahead / 2).max(log_end),
            Ordering::Relaxed,
        );
        if from >= target {
            return Ok(false);
        }
        let Some((file, region)) = self.file_for(from) else {
            return Ok(false);
        };
        let syncs_zeros = self.syncs_zeros();
        // If an append is already waiting, prepare all its pages with one sync.
        let step = if syncs_zeros {
            SYNCED_STEP.max(requested_until - from)
        } else {
            STEP
        };
        let to = align_up((from + step).min(target)).min(file.end());
        let range = file.position_of(from) as usize..file.position_of(to) as usize;
        let populate_mode = if syncs_zeros {
            self.zero_and_sync(&file, to)?;
            Populate::Clean
        } else {
            // Write zeros before populating the mapping, because the kernel allocates memory in large pieces for a
            // write, but page by page for page faults. On a virtual machine that must first get the memory from its
            // host, page faults cost ten times as much. Zeroing is safe, because no append writes beyond `ready_until`.
            write_zeros(&file, from, to, io::ZEROS_LEN)?;
            // Pages that were zeroed before stay in their small pieces.
            if self.log.is_sync_flush() && to > file.zeroed_to() {
                self.large_pieces_until.store(to, Ordering::Relaxed);
            }
            Populate::ForWriting
        };
        region
            .populate(range, populate_mode)
            .map_err(|error| page_refusal_of(&file, &error))?;
        self.ready_until.store(to, Ordering::Release);
        self.wake_at
            .store(to.saturating_sub(ahead / 2).max(log_end), Ordering::Relaxed);
        add(
            &self.log.counters.populated_bytes,
            u64::try_from(to - from).unwrap_or(0),
        );
        self.update_and_notify(|_| {});
        Ok(true)
    }

    /// The file that contains the page at `from`: the current one or the spare.
    fn file_for(&self, from: i64) -> Option<(Arc<LogFile>, Arc<Region>)> {
        if let Some(file) = self.log.file_at(from) {
            let region = file.region()?;
            return Some((file, region));
        }
        let state = self.state.lock();
        let spare = state
            .spare
            .as_ref()
            .filter(|spare| spare.file.base <= from && from < spare.file.end())?;
        Some((Arc::clone(&spare.file), Arc::clone(spare.writer.region())))
    }
}

fn align_up(at: i64) -> i64 {
    at.saturating_add(STEP_ALIGNMENT - 1) / STEP_ALIGNMENT * STEP_ALIGNMENT
}

fn write_zeros(file: &LogFile, from: i64, to: i64, piece_len: usize) -> Result<(), Refusal> {
    let (from, len) = (
        file.position_of(from),
        u64::try_from(to - from).unwrap_or(0),
    );
    io::write_zeros(&*file.open().map_err(refusal_of)?, from, len, piece_len)
        .map_err(|error| page_refusal_of(file, &error))
}

fn page_refusal_of(file: &LogFile, error: &std::io::Error) -> Refusal {
    let reason = format!("making pages ready failed: {error}");
    Refusal {
        path: file.path.clone(),
        reason,
        until_restart: false,
    }
}

/// The refusal that senders get for a temporary error.
pub(crate) fn refusal_of(error: StoreError) -> Refusal {
    match error {
        StoreError::Io {
            path,
            operation,
            source,
        } => Refusal {
            path,
            reason: format!("{operation} failed: {source}"),
            until_restart: false,
        },
        other => Refusal {
            path: Path::new("commitlog").into(),
            reason: other.to_string(),
            until_restart: false,
        },
    }
}

#[cfg(test)]
pub(crate) mod tests;
