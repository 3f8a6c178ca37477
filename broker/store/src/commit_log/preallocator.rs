//! Prepares files and memory pages before they are needed, so that an append never creates a file, causes a page fault
//! or waits for a disk. One thread prepares pages, another one the next file: syncing a new file may take a second on a
//! busy disk, and pages are needed meanwhile.
//!
//! An append may write up to the offset `ready`. This offset can be in the next file, the *spare*, which is allocated,
//! synced and mapped before the current file is full. The distance between the last append and `ready` depends on the
//! load: it is short while few messages arrive, and doubles while appends use it up quickly.
//!
//! With `ASYNC_FLUSH`, pages are filled with zeros and populated for writing. With `SYNC_FLUSH` they are filled with
//! zeros and synced first: the file system need not change its metadata for blocks that were written once, so a flush
//! is a single write. This is done to the spare, little by little while the current file is filled, so that no flush of
//! the current file has to wait for it. Only in the first file after a start, or if messages arrive too quickly, is it
//! done just before they are appended.
//!
//! Synced zeros save a little time in each flush, but the disk has to write every byte twice. So while flushes are large, pages are
//! prepared as for `ASYNC_FLUSH`.
//!
//! The thread for pages also releases old ones, see [`CommitLog::cool`].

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

/// Pages are prepared in steps of this many bytes.
const STEP: i64 = 1 << 20;
/// Every step ends at a multiple of this, which is the size of one write of zeros ([`io::write_zeros`]). The system
/// then allocates, writes back and maps the memory in pieces of that size.
const PIECE: i64 = io::ZEROS_LEN as i64;
/// As [`STEP`], but for `SYNC_FLUSH`, where each step is synced.
const SYNCED_STEP: i64 = 4 << 20;
/// From this average size of flushes on, synced zeros cost more time than they save.
const LARGE_FLUSH: i64 = 32 << 10;
/// A failed attempt to get a file or pages is repeated after this time.
const RETRY: Duration = Duration::from_millis(200);
/// If pages are needed again within this time, the load is high.
const BUSY: Duration = Duration::from_millis(20);
/// If no pages are needed for this time, there is no load.
const QUIET: Duration = Duration::from_secs(1);
/// The capacity of the log's cache of open files is divided by this for the number of files that may wait for a sync.
const UNSYNCED_DIVISOR: usize = 8;

/// The outcome of one step of the work on spare files.
enum SpareStep {
    Made,
    Refused,
    NotNeeded { room_in_files: i64 },
}

/// The state of the preallocator that an append saw. Waiting with it cannot miss a later change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoomTicket(u64);

/// The next file, ready to be written.
#[derive(Debug)]
pub(crate) struct Spare {
    pub(crate) file: Arc<LogFile>,
    pub(crate) writer: RegionWriter,
}

/// Prepares pages and the next file. See the module.
#[derive(Debug)]
pub(crate) struct Preallocator {
    log: Arc<CommitLog>,
    gate: Arc<Gate>,
    idle: i64,
    load: i64,
    ready: AtomicI64,
    /// An append needs pages up to this offset.
    wanted: AtomicI64,
    /// When appends reach this offset, more pages must be prepared.
    wake_at: AtomicI64,
    /// The disk has room for the log up to this offset.
    limit: AtomicI64,
    generation: AtomicU64,
    work: Signal,
    nudged: AtomicBool,
    /// Notified when there is no spare file.
    spare_wanted: Signal,
    stop: AtomicBool,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    spare: Option<Spare>,
    /// Offset of the next spare file. `None` until a slave knows where its log starts.
    next_base: Option<i64>,
    /// Why no pages can be prepared at present.
    page_refusal: Option<Arc<Refusal>>,
    /// Why the next file cannot be created at present.
    spare_refusal: Option<Arc<Refusal>>,
    wakers: Vec<Waker>,
}

impl State {
    /// Offset of the spare file, if it has to be created.
    fn missing(&self) -> Option<i64> {
        self.next_base.filter(|_| self.spare.is_none())
    }

    /// Checks that the next file exists and starts at `base`. Otherwise returns the reason, or `None` if it is being
    /// created.
    fn has_spare(&self, base: i64) -> Result<(), Option<Arc<Refusal>>> {
        let there = |spare: &Spare| spare.file.base == base;
        if self.spare.as_ref().is_some_and(there) {
            Ok(())
        } else {
            Err(self.spare_refusal.clone())
        }
    }
}

impl Preallocator {
    /// For a log that ends at its published end. The next file will start at `next_base`.
    pub(crate) fn new(
        log: Arc<CommitLog>,
        gate: Arc<Gate>,
        config: &StoreConfig,
        next_base: Option<i64>,
    ) -> Self {
        let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX).max(4096);
        let end = log.max_offset().get();
        Self {
            idle: bytes(config.populate_idle_bytes),
            load: bytes(config.populate_load_bytes.max(config.populate_idle_bytes)),
            log,
            gate,
            ready: AtomicI64::new(end),
            wanted: AtomicI64::new(0),
            wake_at: AtomicI64::new(i64::MAX),
            limit: AtomicI64::new(i64::MAX),
            generation: AtomicU64::new(0),
            work: Signal::default(),
            nudged: AtomicBool::new(true),
            spare_wanted: Signal::default(),
            stop: AtomicBool::new(false),
            state: Mutex::new(State {
                next_base,
                ..State::default()
            }),
            changed: Condvar::new(),
        }
    }

    /// Starts the threads.
    pub(crate) fn start(self: &Arc<Self>) -> Result<Vec<JoinHandle<()>>, StoreError> {
        let start = |name: &str, run: fn(&Self)| {
            let this = Arc::clone(self);
            std::thread::Builder::new()
                .name(name.into())
                .spawn(move || run(&this))
                .map_err(|error| StoreError::io(name, "start thread", error))
        };
        Ok(vec![
            start("store-pages", Self::run_pages)?,
            start("store-spare", Self::run_spares)?,
        ])
    }

    /// Tells the threads to end.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.work.notify();
        self.spare_wanted.notify();
        self.announce(|_| {});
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

    /// Checks that pages up to `end` are ready. Otherwise returns the reason, or `None` if they are being prepared.
    pub(crate) fn ready(&self, end: i64) -> Result<(), Option<Arc<Refusal>>> {
        if end <= self.ready.load(Ordering::Acquire) {
            return Ok(());
        }
        self.wanted.fetch_max(end, Ordering::AcqRel);
        self.nudge();
        Err(self.state.lock().page_refusal.clone())
    }

    /// Called after an append that ended at `end`.
    pub(crate) fn consumed(&self, end: i64) {
        if end >= self.wake_at.load(Ordering::Relaxed) {
            self.nudge();
        }
    }

    /// See [`State::has_spare`].
    pub(crate) fn has_spare(&self, base: i64) -> Result<(), Option<Arc<Refusal>>> {
        self.state.lock().has_spare(base)
    }

    /// The offset up to which the disk had room for the log when it was last looked at.
    pub(crate) fn limit(&self) -> i64 {
        self.limit.load(Ordering::Relaxed)
    }

    /// The refusal for an append to this file that would come too close to [`Preallocator::limit`].
    pub(crate) fn lack_of_room(&self, file: &LogFile) -> Arc<Refusal> {
        let known = self.state.lock().spare_refusal.clone();
        known.unwrap_or_else(|| {
            Arc::new(Refusal {
                path: file.path.clone(),
                reason:
                    "No space left for another log file. The rest is kept to free the oldest one"
                        .into(),
                until_restart: false,
            })
        })
    }

    /// Takes the next file. Errors are those of [`Preallocator::has_spare`].
    pub(crate) fn take_spare(&self, base: i64) -> Result<Spare, Option<Arc<Refusal>>> {
        let mut state = self.state.lock();
        state.has_spare(base)?;
        let spare = state.spare.take().ok_or(None)?;
        state.next_base = Some(spare.file.end());
        drop(state);
        self.spare_wanted.notify();
        self.nudge();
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
        self.ready.store(at, Ordering::Release);
        self.spare_wanted.notify();
        self.nudge();
        true
    }

    /// A ticket for the present state. Get it before checking for room.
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

    /// Waits until the state has changed since the ticket was issued. Returns false if it has not until `deadline`.
    pub(crate) fn wait(&self, ticket: RoomTicket, deadline: Instant) -> bool {
        if self.log.disk.is_without_threads() {
            self.work_here();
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

    /// Does on this thread what the two threads would do now.
    pub(crate) fn work_here(&self) {
        if self.stop.load(Ordering::Acquire) {
            return;
        }
        self.tend_spares();
        while self.fill_pages(self.idle) == Some(true) {}
    }

    /// One step of the work on pages. Returns whether there was any; `None` if it has failed.
    fn fill_pages(&self, ahead: i64) -> Option<bool> {
        match self.work_once(ahead) {
            Ok(has_worked) => {
                if has_worked && self.state.lock().page_refusal.is_some() {
                    self.announce(|state| state.page_refusal = None);
                }
                Some(has_worked)
            }
            Err(refusal) => {
                self.announce(|state| state.page_refusal = Some(Arc::new(refusal)));
                None
            }
        }
    }

    fn nudge(&self) {
        self.nudged.store(true, Ordering::Release);
        self.work.notify();
    }

    /// Changes the state and wakes all who wait for a change.
    fn announce<R>(&self, change: impl FnOnce(&mut State) -> R) -> R {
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
            match self.tend_spares() {
                SpareStep::Made => self.nudge(),
                SpareStep::Refused => {
                    self.spare_wanted
                        .wait(RETRY, || self.stop.load(Ordering::Acquire));
                }
                SpareStep::NotNeeded { room_in_files } => {
                    let pause = if room_in_files == 0 { RETRY } else { QUIET };
                    self.spare_wanted.wait(pause, || {
                        self.stop.load(Ordering::Acquire) || self.state.lock().missing().is_some()
                    });
                }
            }
        }
    }

    /// Makes the next spare file if one is missing, and measures the disk.
    fn tend_spares(&self) -> SpareStep {
        let missing = self.state.lock().missing();
        let made = missing.map(|base| self.make_spare(base));
        let is_refused = matches!(&made, Some(Err(error)) if error.lacks_space());
        let room_in_files = self.measure_limit(is_refused);
        match made {
            Some(Ok(())) => SpareStep::Made,
            Some(Err(error)) => {
                let mut refusal = refusal_of(error);
                if is_refused {
                    refusal.reason += &format!(
                        ". A log file needs {} bytes: free space, or give a new store a smaller mappedFileSizeCommitLog",
                        self.log.file_size()
                    );
                }
                self.announce(|state| state.spare_refusal = Some(Arc::new(refusal)));
                SpareStep::Refused
            }
            None => SpareStep::NotNeeded { room_in_files },
        }
    }

    /// Sets the limit. Returns how many more files the disk has room for: none if it has just refused one.
    fn measure_limit(&self, is_refused: bool) -> i64 {
        let size = self.log.file_size();
        let files_in = |folder: &std::path::PathBuf| match self.log.disk.space(folder) {
            Ok(space) if space.total > 0 => i64::try_from(space.usable).unwrap_or(i64::MAX) / size,
            _ => i64::MAX,
        };
        // Folders may share a disk, so their room is not added up.
        let most = self.log.folders.writable().iter().map(files_in).max();
        let files = if is_refused { 0 } else { most.unwrap_or(0) };
        let state = self.state.lock();
        let spare_end = state.spare.as_ref().map(|spare| spare.file.end());
        if let Some(end) = spare_end.or(state.next_base) {
            let limit = end.saturating_add(files.saturating_mul(size));
            self.limit.store(limit, Ordering::Relaxed);
        }
        files
    }

    fn run_pages(&self) {
        let mut ahead = self.idle;
        let mut last_refill = Instant::now();
        while !self.stop.load(Ordering::Acquire) {
            self.nudged.store(false, Ordering::Release);
            self.log.cool();
            let pause = match self.fill_pages(ahead) {
                Some(true) => continue,
                Some(false) => QUIET,
                None => RETRY,
            };
            let refilled = Instant::now();
            let nudged = self.work.wait(pause, || {
                self.nudged.load(Ordering::Acquire) || self.stop.load(Ordering::Acquire)
            });
            ahead = match refilled.duration_since(last_refill) {
                gap if gap < BUSY && nudged => ahead.saturating_mul(2).min(self.load),
                _ if !nudged => self.idle,
                _ => ahead,
            };
            last_refill = refilled;
        }
    }

    /// Prepares one step of pages. Returns false if there is nothing to do. Pages of the current file come first,
    /// because appends need them sooner.
    pub(crate) fn work_once(&self, ahead: i64) -> Result<bool, Refusal> {
        Ok(self.populate(ahead)? || self.zero_spare()?)
    }

    /// Whether zeros go to the disk before messages do.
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
        let used = (self.log.max_offset().get() - (file.base - file.size)).max(0);
        let from = file.zeroed_to();
        if from >= file.end() || from - file.base > used.saturating_add(self.load) {
            return Ok(false);
        }
        self.zero(&file, (from + SYNCED_STEP).min(file.end()))?;
        Ok(true)
    }

    /// Fills a file with zeros up to `to`, except where this was already done, and syncs it.
    fn zero(&self, file: &LogFile, to: i64) -> Result<(), Refusal> {
        let from = file
            .zeroed_to()
            .max(self.ready.load(Ordering::Acquire).min(file.end()));
        if from >= to {
            return Ok(());
        }
        write_zeros(file, from, to)?;
        if let Err(error) = file.open().map_err(refusal_of)?.sync_data() {
            // The system reports a failed write only once. It may have concerned appended messages, whose senders would
            // then be told that they are on disk.
            return Err((*self.gate.fail(&file.path, format!("sync failed: {error}"))).clone());
        }
        file.set_zeroed_to(to);
        Ok(())
    }

    /// A file stays open until it is synced, and thousands of small ones can fill up between two flushes. So for each new file, an
    /// earlier one is synced unless the flush has done that.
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
        let made = match self.log.folders.for_new(&*self.log.disk, base, size) {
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
        match made {
            Ok((file, region)) => {
                let spare = region.writer().map(|writer| Spare {
                    file: Arc::new(file),
                    writer,
                });
                add(&self.log.counters.files_made, 1);
                self.announce(|state| {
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

    /// Prepares the next step of pages. Returns false if enough are ready.
    fn populate(&self, ahead: i64) -> Result<bool, Refusal> {
        let from = self.ready.load(Ordering::Acquire);
        let position = self.log.max_offset().get();
        let target = position
            .saturating_add(ahead)
            .max(self.wanted.load(Ordering::Acquire));
        self.wake_at.store(
            from.saturating_sub(ahead / 2).max(position),
            Ordering::Relaxed,
        );
        if from >= target {
            return Ok(false);
        }
        let Some((file, region)) = self.file_for(from) else {
            return Ok(false);
        };
        let syncs_zeros = self.syncs_zeros();
        let step = if syncs_zeros { SYNCED_STEP } else { STEP };
        let to = whole_pieces((from + step).min(target)).min(file.end());
        let range = file.within(from) as usize..file.within(to) as usize;
        let how = if syncs_zeros {
            self.zero(&file, to)?;
            Populate::Clean
        } else {
            // For a write, the kernel allocates memory in large pieces; for a page fault, page by page. On a virtual
            // machine that has to get the memory from its host first, this costs ten times as much. No append writes
            // beyond `ready`.
            write_zeros(&file, from, to)?;
            Populate::ForWriting
        };
        region
            .populate(range, how)
            .map_err(|error| not_ready(&file, &error))?;
        self.ready.store(to, Ordering::Release);
        self.wake_at.store(
            to.saturating_sub(ahead / 2).max(position),
            Ordering::Relaxed,
        );
        add(
            &self.log.counters.populated_bytes,
            u64::try_from(to - from).unwrap_or(0),
        );
        self.announce(|_| {});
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

/// Rounds up to a multiple of [`PIECE`].
fn whole_pieces(at: i64) -> i64 {
    at.saturating_add(PIECE - 1) / PIECE * PIECE
}

fn write_zeros(file: &LogFile, from: i64, to: i64) -> Result<(), Refusal> {
    let (from, len) = (file.within(from), u64::try_from(to - from).unwrap_or(0));
    io::write_zeros(&*file.open().map_err(refusal_of)?, from, len)
        .map_err(|error| not_ready(file, &error))
}

fn not_ready(file: &LogFile, error: &std::io::Error) -> Refusal {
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
