//! The retention thread, which deletes old files in periodic rounds (`DefaultMessageStore` of RocketMQ 4.9.8). It also
//! makes the gate refuse messages while a disk is too full.
//!
//! A commit log file may be deleted while it is being read; its bytes stay available until the readers finish.
//! Afterwards, the consume queue and index files that refer only to deleted log files are deleted too.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use minimq_protocol::time_zone;
use parking_lot::{Mutex, RwLock};

use super::watermark::{DiskUse, Full, Verdict, Watermarks};
use crate::clock::StoreClock;
use crate::commit_log::CommitLog;
use crate::commit_log::folders::{bytes_above, bytes_below, used_percent};
use crate::config::StoreConfig;
use crate::consume_queue::ConsumeQueues;
use crate::dispatch::checkpointer::Checkpointer;
use crate::error::{Refusal, StoreError};
use crate::gate::Gate;
use crate::index::Index;
use crate::io::Space;
use crate::offset::PhysicalOffset;
use crate::signal::Signal;

const MAX_FILES_PER_ROUND: usize = 10;
/// After [`Cleaner::clean_now`], this many rounds delete expired files even outside the hours of `deleteWhen`.
const MANUAL_ROUNDS: u32 = 20;
const FIRST_ROUND_DELAY: Duration = Duration::from_secs(60);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while a disk is too full. It is short, so that messages are accepted again soon after space is freed.
const FULL_DISK_CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CleanReport {
    pub log_files: usize,
    pub queue_files: usize,
    pub index_files: usize,
}

/// Lets the broker supply the ages of log files, because the store's clock may be wrong.
pub trait FileAges: Send + Sync {
    /// The age of the file that covers these log offsets and was last written at `modified_ms`. `None` if the age is
    /// not known at present.
    fn age_ms(&self, offsets: Range<i64>, modified_ms: i64) -> Option<i64>;
}

#[derive(Debug)]
pub struct Cleaner {
    log: Arc<CommitLog>,
    queues: Arc<ConsumeQueues>,
    index: Arc<Index>,
    checkpointer: Arc<Checkpointer>,
    gate: Arc<Gate>,
    clock: StoreClock,
    ages: RwLock<Option<Weak<dyn FileAges>>>,
    zone: TimeZone,
    log_folders: Vec<PathBuf>,
    root: PathBuf,
    settings: RwLock<Settings>,
    settings_changed: AtomicBool,
    manual_rounds_left: AtomicU32,
    /// The log from this offset on is not deleted.
    kept_from: AtomicI64,
    /// Whether `kept_from` has prevented the deletion of a file.
    is_held_back: AtomicBool,
    /// Without `kept_from`, the last round would have deleted the log below this offset.
    deletable_below: AtomicI64,
    /// Start of the log when queues and index were last cleaned.
    cleaned_to: Mutex<i64>,
    /// Held during a check of the disks, so that an older measurement cannot overwrite the result of a newer one.
    checking: Mutex<()>,
    /// The warning about disk usage from the last check.
    warning: Mutex<Option<String>>,
    stop: AtomicBool,
    wakeup: Signal,
}

/// Settings that can change at run time.
#[derive(Clone, Debug)]
struct Settings {
    watermarks: Watermarks,
    deletion_hours: Vec<u8>,
    retention_ms: i64,
    /// Whether unexpired files may be deleted when a disk is too full.
    may_delete_early: bool,
    interval: Duration,
    pause_after_log_file: Duration,
    pause_after_queue: Duration,
}

impl Settings {
    fn of(config: &StoreConfig) -> Self {
        let hours = i64::try_from(config.file_reserved_time_hours).unwrap_or(i64::MAX);
        Self {
            watermarks: Watermarks::of(config),
            deletion_hours: config.delete_when.clone(),
            retention_ms: hours.saturating_mul(3_600_000),
            may_delete_early: config.clean_file_forcibly_enable,
            interval: Duration::from_millis(config.clean_resource_interval_ms.max(1)),
            pause_after_log_file: Duration::from_millis(config.delete_commit_log_files_interval_ms),
            pause_after_queue: Duration::from_millis(config.delete_consume_queue_files_interval_ms),
        }
    }
}

impl Cleaner {
    pub(crate) fn new(
        config: &StoreConfig,
        log: Arc<CommitLog>,
        queues: Arc<ConsumeQueues>,
        index: Arc<Index>,
        checkpointer: Arc<Checkpointer>,
        gate: Arc<Gate>,
        clock: StoreClock,
    ) -> Self {
        Self {
            cleaned_to: Mutex::new(log.min_offset().get()),
            log,
            queues,
            index,
            checkpointer,
            gate,
            clock,
            ages: RwLock::default(),
            zone: time_zone::local(),
            log_folders: config.commit_log_paths(),
            root: config.store_path_root_dir.clone(),
            settings: RwLock::new(Settings::of(config)),
            settings_changed: AtomicBool::new(false),
            manual_rounds_left: AtomicU32::new(0),
            kept_from: AtomicI64::new(i64::MAX),
            is_held_back: AtomicBool::new(false),
            deletable_below: AtomicI64::new(0),
            checking: Mutex::default(),
            warning: Mutex::default(),
            stop: AtomicBool::new(false),
            wakeup: Signal::default(),
        }
    }

    /// Applies changed settings at once: checks the disks with the new thresholds, and starts the next round within the
    /// new interval.
    pub(crate) fn reconfigure(&self, config: &StoreConfig) {
        *self.settings.write() = Settings::of(config);
        self.settings_changed.store(true, Ordering::Release);
        self.wakeup.notify();
    }

    fn settings(&self) -> Settings {
        self.settings.read().clone()
    }

    /// From now on, `ages` decides the age of files instead of the store's clock.
    pub fn set_ages(&self, ages: Weak<dyn FileAges>) {
        *self.ages.write() = Some(ages);
    }

    /// Deletes expired files in the next rounds, at any hour. Done at the command of an administrator.
    pub fn clean_now(&self) {
        self.manual_rounds_left
            .store(MANUAL_ROUNDS, Ordering::Release);
    }

    /// Keeps the log from this offset on, however old it is and however full the disk. `None`: any file may be deleted.
    pub fn keep_from(&self, at: Option<PhysicalOffset>) {
        let at = at.map_or(i64::MAX, PhysicalOffset::get);
        if self.kept_from.swap(at, Ordering::AcqRel) != at {
            self.is_held_back.store(false, Ordering::Release);
        }
    }

    /// Whether a file that retention would have deleted is kept only because of [`Cleaner::keep_from`].
    #[must_use]
    pub fn is_held_back(&self) -> bool {
        self.is_held_back.load(Ordering::Acquire)
    }

    /// The offset below which retention would have deleted the log, when [`Cleaner::keep_from`] last held it back.
    #[must_use]
    pub fn wants_to_delete(&self) -> PhysicalOffset {
        PhysicalOffset(self.deletable_below.load(Ordering::Acquire))
    }

    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.wakeup.notify();
    }

    /// Sleeps for `time`. Returns true, possibly earlier, if the thread has been asked to stop.
    fn wait_for_stop(&self, time: Duration) -> bool {
        self.wakeup.wait(time, || self.stop.load(Ordering::Acquire))
    }

    pub(crate) fn run(&self) {
        let mut until_round = FIRST_ROUND_DELAY;
        let mut until_check = Duration::ZERO;
        loop {
            let wait_time = until_round.min(until_check);
            self.wakeup.wait(wait_time, || {
                self.stop.load(Ordering::Acquire) || self.settings_changed.load(Ordering::Acquire)
            });
            if self.stop.load(Ordering::Acquire) {
                return;
            }
            if self.settings_changed.swap(false, Ordering::AcqRel) {
                until_round = until_round.min(self.settings().interval);
                until_check = Duration::ZERO;
            } else {
                until_round -= wait_time;
                until_check -= wait_time;
            }
            if until_check.is_zero() {
                self.check_disks();
                until_check = if self.gate.is_disk_full() {
                    FULL_DISK_CHECK_INTERVAL
                } else {
                    DISK_CHECK_INTERVAL
                };
            }
            if until_round.is_zero() {
                self.round();
                until_round = self.settings().interval;
            }
        }
    }

    /// Checks the disks, and makes the gate refuse or accept messages accordingly.
    pub fn check_disks(&self) -> Verdict {
        let _checking = self.checking.lock();
        let (settings, disks) = (self.settings(), self.disk_use());
        self.set_warning(
            settings
                .watermarks
                .warning(disks, settings.may_delete_early),
        );
        let verdict = settings.watermarks.judge(disks);
        let was_full = self.gate.is_disk_full();
        let refusal = verdict.refuse.map(|full| self.refusal(full));
        if let Some(refusal) = &refusal
            && !was_full
        {
            tracing::warn!(%refusal, "messages are refused");
        } else if refusal.is_none() && was_full {
            tracing::info!("the disk has room again: messages are taken");
        }
        self.gate.set_disk_full(refusal);
        verdict
    }

    fn set_warning(&self, warning: Option<String>) {
        let mut last = self.warning.lock();
        if let (None, Some(warning)) = (&*last, &warning) {
            tracing::warn!("{warning}");
        }
        *last = warning;
    }

    pub(crate) fn warning(&self) -> Option<String> {
        self.warning.lock().clone()
    }

    fn refusal(&self, full: Full) -> Refusal {
        let (path, percent) = match full {
            Full::Log(percent) => (
                self.log_folders.first().cloned().unwrap_or_default(),
                percent,
            ),
            Full::Queues(percent) => (self.queues.folder().to_path_buf(), percent),
        };
        let mark = self.settings().watermarks.refuse;
        Refusal {
            path,
            reason: format!(
                "the disk is {percent} % full, and the limit is {mark} % (diskSpaceWarningLevelRatio)"
            ),
            until_restart: false,
        }
    }

    #[must_use]
    pub fn disk_use(&self) -> DiskUse {
        DiskUse {
            log: self.log_space().map(used_percent),
            queues: self.queue_space().map(used_percent),
        }
    }

    /// How many more bytes the log's disk can take before messages are refused or deleted early.
    pub(crate) fn room_below_watermark(&self) -> Option<u64> {
        let settings = self.settings();
        let limit = if settings.may_delete_early {
            settings.watermarks.early_deletion_threshold()
        } else {
            settings.watermarks.refuse
        };
        Some(bytes_below(self.log_space()?, limit))
    }

    /// If the log spans several disks, returns the space of the emptiest one.
    fn log_space(&self) -> Option<Space> {
        self.log_folders
            .iter()
            .filter_map(|folder| self.log.disk.space(folder).ok())
            .min_by_key(|space| used_percent(*space))
    }

    /// Until the queues' folder exists, returns the space of the store's root.
    fn queue_space(&self) -> Option<Space> {
        let disk = &self.log.disk;
        disk.space(self.queues.folder())
            .or_else(|_| disk.space(&self.root))
            .ok()
    }

    /// How many log files must be deleted, whatever their age, to bring the disks back to the threshold for early
    /// deletion. The count is computed in advance, because a deleted file's space is freed only when its last reader
    /// has finished.
    fn early_deletion_count(&self) -> usize {
        let settings = self.settings();
        if !settings.may_delete_early {
            return 0;
        }
        let limit = settings.watermarks.early_deletion_threshold();
        let disks = self.log_space().into_iter().chain(self.queue_space());
        let excess_bytes = disks.map(|space| bytes_above(space, limit)).max();
        excess_bytes
            .unwrap_or(0)
            .div_ceil(self.log.file_size() as u64) as usize
    }

    /// Deletes what has to be deleted now.
    pub fn round(&self) -> CleanReport {
        let verdict = self.check_disks();
        let mut report = CleanReport::default();
        let is_space_short = verdict.space;
        if is_space_short || self.is_deletion_hour() || self.take_manual_round() {
            report.log_files = self.delete_log_files(self.early_deletion_count());
        }
        if let Err(error) = self.clean_queues_and_index(&mut report) {
            tracing::error!(%error, "old queue or index files cannot be deleted");
        }
        report
    }

    fn is_deletion_hour(&self) -> bool {
        let now = Timestamp::from_millisecond(self.clock.now_ms()).unwrap_or_default();
        let hour = now.to_zoned(self.zone.clone()).hour();
        self.settings()
            .deletion_hours
            .iter()
            .any(|h| i8::try_from(*h) == Ok(hour))
    }

    fn take_manual_round(&self) -> bool {
        self.manual_rounds_left
            .fetch_update(Ordering::AcqRel, Ordering::Acquire, |n| n.checked_sub(1))
            .is_ok()
    }

    /// Deletes the first `early_count` files at any age, and further files while they are expired. Returns how many
    /// were deleted.
    fn delete_log_files(&self, early_count: usize) -> usize {
        let mut deleted = 0;
        while deleted < MAX_FILES_PER_ROUND {
            // Flush before the checks, because `kept_from` may change during a slow flush.
            self.flush_entries_of_oldest_file();
            let is_expired = self.is_expired(self.log.min_offset());
            if deleted >= early_count && !is_expired {
                break;
            }
            let second_file_start = self.log.next_file_start(self.log.min_offset());
            if second_file_start.get() > self.kept_from.load(Ordering::Acquire) {
                // `keep_from` protects the oldest file. Record how far this round would otherwise have deleted. The
                // last file is never deleted anyway, so it does not count as held back.
                let mut deletable_below = self.log.min_offset();
                self.is_held_back
                    .store(!self.is_last_file(deletable_below), Ordering::Release);
                for file_number in deleted..MAX_FILES_PER_ROUND {
                    if !self.is_last_file(deletable_below)
                        && (file_number < early_count || self.is_expired(deletable_below))
                    {
                        deletable_below = self.log.next_file_start(deletable_below);
                    }
                }
                self.deletable_below
                    .store(deletable_below.get(), Ordering::Release);
                break;
            }
            match self.log.delete_oldest_file() {
                Ok(Some((path, new_log_min))) => {
                    let (path, min) = (path.display(), new_log_min.get());
                    if is_expired {
                        tracing::info!(%path, min, reason = "older than fileReservedTime", "commit-log file deleted");
                    } else {
                        tracing::warn!(
                            %path,
                            min,
                            reason = "the disk is over diskSpaceCleanForciblyRatio",
                            "commit-log file deleted before its time"
                        );
                    }
                    deleted += 1;
                }
                Ok(None) => break,
                Err(error) => {
                    tracing::error!(%error, "an old commit-log file cannot be deleted");
                    break;
                }
            }
            if deleted < MAX_FILES_PER_ROUND
                && self.wait_for_stop(self.settings().pause_after_log_file)
            {
                break;
            }
        }
        deleted
    }

    /// Recovery cannot rebuild the queue entries of a deleted file. If a power cut lost them, their queues could give
    /// the same offsets to new messages. A failure is only logged, because a full disk needs the deletion.
    fn flush_entries_of_oldest_file(&self) {
        let oldest = self.log.min_offset();
        let end = self.log.next_file_start(oldest);
        if !self.is_last_file(oldest)
            && let Err(error) = self.checkpointer.flush_below(end)
        {
            tracing::warn!(%error, "consume queues or index cannot be flushed before old files are deleted");
        }
    }

    fn is_last_file(&self, file: PhysicalOffset) -> bool {
        self.log.next_file_start(file) > self.log.max_offset()
    }

    /// Whether the log file that starts at `file` is older than the retention time. False if its age is unknown.
    fn is_expired(&self, file: PhysicalOffset) -> bool {
        // A negative age means that the file was written under a wrong clock. A file is at least as old as the files
        // after it, so if its age is negative, use that of the first later file whose age is not.
        std::iter::successors(Some(file), |file| Some(self.log.next_file_start(*file)))
            .take_while(|file| *file < self.log.max_offset())
            .map_while(|file| self.age_ms(file))
            .find(|age_ms| *age_ms >= 0)
            .is_some_and(|age_ms| age_ms >= self.settings().retention_ms)
    }

    fn age_ms(&self, file: PhysicalOffset) -> Option<i64> {
        let modified = self.log.file_modified(file).ok()??;
        let modified_ms =
            i64::try_from(modified.duration_since(UNIX_EPOCH).ok()?.as_millis()).ok()?;
        let offsets = file.get()..self.log.next_file_start(file).get();
        match &*self.ages.read() {
            Some(ages) => ages.upgrade()?.age_ms(offsets, modified_ms),
            None => Some(self.clock.now_ms().saturating_sub(modified_ms)),
        }
    }

    fn clean_queues_and_index(&self, report: &mut CleanReport) -> Result<(), StoreError> {
        let log_min = self.log.min_offset().get();
        let mut cleaned_to = self.cleaned_to.lock();
        if log_min <= *cleaned_to {
            return Ok(());
        }
        // Forget the deleted topics whose messages have all expired.
        self.queues.prune_deletions(log_min);
        let mut last_disk_check = Instant::now();
        for queue in self.queues.all() {
            let deleted = queue.clean(log_min)?;
            report.queue_files += deleted;
            if deleted > 0 && self.wait_for_stop(self.settings().pause_after_queue) {
                return Ok(());
            }
            if last_disk_check.elapsed() >= DISK_CHECK_INTERVAL {
                last_disk_check = Instant::now();
                self.check_disks();
            }
        }
        report.index_files = self.index.clean(log_min)?;
        *cleaned_to = log_min;
        Ok(())
    }
}
