//! Syncs the commit log to disk (`CommitLog` of RocketMQ 4.9.8): periodically in the background, or for senders that
//! wait. One sync serves many senders.
//!
//! *Failures.* A failed sync is never repeated, because the kernel may have marked the lost pages as clean, and would
//! not write them again. All waiting senders get the error, the store refuses messages until it is restarted, and the
//! flushed offset does not advance.
//!
//! *Group commit.* Senders that get their answers together tend to send again together. If the next sync started with
//! the first of them, the others would just miss it and wait for two syncs. So after answering N senders, the flush
//! thread waits until N are waiting again, but for at most half the duration of a sync.
//!
//! *Time limits.* A second thread answers senders whose time limit is over, even if the sync hangs. A third thread
//! writes the checkpoint, so that no sender waits for that file's sync.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use minimq_common::system::time_since_boot;
use parking_lot::{Condvar, Mutex, RwLock};

use crate::checkpoint::Checkpoint;
use crate::commit_log::CommitLog;
use crate::config::{FlushDiskType, StoreConfig};
use crate::counters::add;
use crate::error::{Refusal, StoreError};
use crate::gate::Gate;
use crate::offset::PhysicalOffset;
use crate::signal::Signal;
use crate::thread;

/// The unit of `flushCommitLogLeastPages`.
const PAGE: i64 = 4096;
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);

/// The wait for a group commit is at most the duration of the last sync divided by this.
const GROUP_WAIT_DIVISOR: u32 = 2;
const MAX_GROUP_WAIT: Duration = Duration::from_micros(500);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlushOutcome {
    /// The bytes are on disk.
    Flushed,
    /// `syncFlushTimeout` is over and the flush is still running. A crash may lose the bytes.
    TimedOut,
    /// The flush failed. It is unknown whether the bytes are on disk.
    Failed(Arc<Refusal>),
}

/// Called once when bytes are on disk or the flush failed. Runs on a thread of the store, so it must be quick.
pub trait FlushWaiter: Send {
    fn done(self: Box<Self>, outcome: FlushOutcome);
}

impl<F: FnOnce(FlushOutcome) + Send> FlushWaiter for F {
    fn done(self: Box<Self>, outcome: FlushOutcome) {
        self(outcome);
    }
}

struct FlushRequest {
    end: i64,
    deadline: Instant,
    waiter: Box<dyn FlushWaiter>,
}

#[derive(Default)]
struct WaitQueue {
    /// In the order of their deadlines.
    waiting: VecDeque<FlushRequest>,
    /// Whether the deadline thread sleeps without a timeout, so that a new request has to wake it.
    is_deadline_thread_parked: bool,
    stop: bool,
}

/// Reusable buffers for `answer_waiters`.
#[derive(Default)]
struct FlushScratch {
    done: Vec<FlushRequest>,
    remaining: VecDeque<FlushRequest>,
}

#[derive(Default)]
struct FlushStats {
    /// How many waiting senders got their answer.
    answered: usize,
    /// `None`: no sync was needed.
    sync_time: Option<Duration>,
}

/// Settings that can change at run time.
#[derive(Clone, Copy)]
struct Settings {
    /// `flushCommitLogTimed`: flush only periodically, instead of as soon as `min_bytes` are unflushed.
    is_periodic_only: bool,
    /// `flushIntervalCommitLog`: the time between periodic flushes.
    interval: Duration,
    /// `flushCommitLogThoroughInterval`: after this time, even fewer than `min_bytes` are flushed.
    max_flush_delay: Duration,
    min_bytes: i64,
    timeout: Duration,
}

impl Settings {
    fn of(config: &StoreConfig) -> Self {
        Self {
            is_periodic_only: config.flush_commit_log_timed,
            interval: Duration::from_millis(config.flush_interval_commit_log_ms.max(1)),
            max_flush_delay: Duration::from_millis(config.flush_commit_log_thorough_interval_ms),
            min_bytes: i64::try_from(config.flush_commit_log_least_pages)
                .unwrap_or(0)
                .saturating_mul(PAGE),
            timeout: Duration::from_millis(config.sync_flush_timeout_ms),
        }
    }

    /// Time between two checks for unflushed bytes. It is shorter than `interval` by `sync_time`, the duration of
    /// the last flush, so that the next flush also ends within `interval`.
    fn check_period(&self, sync_time: Duration) -> Duration {
        // Also subtract a margin of a tenth, but keep at least half of the interval.
        self.interval - (sync_time + self.interval / 10).min(self.interval / 2)
    }

    /// Whether to flush although no sender waits: at least `min_bytes` are unflushed, or waiting for the next check
    /// would exceed `max_flush_delay`.
    fn is_due(&self, unflushed: i64, since_last: Duration) -> bool {
        let can_wait_for_next_check =
            || since_last.saturating_add(self.interval) < self.max_flush_delay;
        unflushed > 0 && (unflushed >= self.min_bytes || !can_wait_for_next_check())
    }
}

/// Whether the next sync should wait for the senders that were just `answered` to send again. A single sender gains
/// nothing from that. If `waiting` is at least half of `answered`, the senders probably do not send in lockstep.
fn is_worth_gathering(answered: usize, waiting: usize) -> bool {
    answered > 1 && waiting < answered / 2
}

pub(crate) struct Flusher {
    log: Arc<CommitLog>,
    write_gate: Arc<Gate>,
    checkpoint: Arc<Checkpoint>,
    is_sync_flush: bool,
    settings: RwLock<Settings>,
    settings_version: AtomicUsize,
    queue: Mutex<WaitQueue>,
    /// Length of the queue, readable without its lock.
    waiter_count: AtomicUsize,
    /// During the wait for a group commit, the number of waiting senders that wakes the flush thread. Otherwise
    /// `usize::MAX`.
    group_target: AtomicUsize,
    group_complete: Signal,
    stop: AtomicBool,
    stopped: Signal,
    /// Wakes the deadline thread when the earliest deadline or the settings change, or the flusher stops.
    deadline_wakeup: Condvar,
    /// Only one flush runs at a time.
    flushing: Mutex<FlushScratch>,
}

impl fmt::Debug for Flusher {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Flusher")
            .field("waiting", &self.queue.lock().waiting.len())
            .finish_non_exhaustive()
    }
}

impl Flusher {
    pub(crate) fn new(
        log: Arc<CommitLog>,
        write_gate: Arc<Gate>,
        checkpoint: Arc<Checkpoint>,
        config: &StoreConfig,
    ) -> Self {
        Self {
            log,
            write_gate,
            checkpoint,
            is_sync_flush: config.flush_disk_type == FlushDiskType::SyncFlush,
            settings: RwLock::new(Settings::of(config)),
            settings_version: AtomicUsize::new(0),
            queue: Mutex::default(),
            waiter_count: AtomicUsize::new(0),
            group_target: AtomicUsize::new(usize::MAX),
            group_complete: Signal::default(),
            stop: AtomicBool::new(false),
            stopped: Signal::default(),
            deadline_wakeup: Condvar::new(),
            flushing: Mutex::default(),
        }
    }

    fn settings(&self) -> Settings {
        *self.settings.read()
    }

    /// Applies changed settings at once.
    pub(crate) fn reconfigure(&self, config: &StoreConfig) {
        let settings = Settings::of(config);
        *self.settings.write() = settings;
        self.log
            .set_flush_on_append(self.is_sync_flush || !settings.is_periodic_only);
        self.settings_version.fetch_add(1, Ordering::AcqRel);
        self.log.flush_requested().notify();
        // Notify under the lock, so that the deadline thread cannot start to sleep with the old settings.
        let _queue = self.queue.lock();
        self.deadline_wakeup.notify_all();
    }

    pub(crate) fn start(self: &Arc<Self>) -> Result<Vec<JoinHandle<()>>, StoreError> {
        Ok(vec![
            thread::spawn("store-flush", self, Self::run)?,
            thread::spawn("store-deadline", self, Self::run_deadlines)?,
            thread::spawn("store-log-ckpt", self, Self::run_checkpoints)?,
        ])
    }

    /// Ends the threads. Senders that still wait get no answer until [`Flusher::abandon`].
    pub(crate) fn stop(&self) {
        self.queue.lock().stop = true;
        self.stop.store(true, Ordering::Release);
        self.log.flush_requested().notify();
        self.group_complete.notify();
        self.stopped.notify();
        self.deadline_wakeup.notify_all();
    }

    /// Answers senders that still wait: with the store's failure if there is one, and otherwise with `TimedOut`.
    pub(crate) fn abandon(&self) {
        let waiting = std::mem::take(&mut self.queue.lock().waiting);
        let outcome = self
            .write_gate
            .failure()
            .map_or(FlushOutcome::TimedOut, FlushOutcome::Failed);
        waiting
            .into_iter()
            .for_each(|request| request.waiter.done(outcome.clone()));
    }

    /// Calls `waiter` when everything below `end` is on disk, the flush has failed, or the time limit is over. If the
    /// result is known already, calls it at once on this thread.
    pub(crate) fn wait_flushed(&self, end: PhysicalOffset, waiter: Box<dyn FlushWaiter>) {
        let mut queue = self.queue.lock();
        let known = if self.log.flushed_offset() >= end {
            Some(FlushOutcome::Flushed)
        } else {
            self.write_gate.failure().map(FlushOutcome::Failed)
        };
        if let Some(outcome) = known {
            drop(queue);
            return waiter.done(outcome);
        }
        let deadline = Instant::now() + self.settings().timeout;
        // The request belongs at the end of the queue, unless the timeout setting was lowered.
        let index = queue
            .waiting
            .iter()
            .rposition(|request| request.deadline <= deadline)
            .map_or(0, |last| last + 1);
        let request = FlushRequest {
            end: end.get(),
            deadline,
            waiter,
        };
        queue.waiting.insert(index, request);
        let count = queue.waiting.len();
        self.waiter_count.store(count, Ordering::Release);
        let overtakes_earliest_deadline = index == 0 && count > 1;
        let wake_deadline_thread =
            std::mem::take(&mut queue.is_deadline_thread_parked) || overtakes_earliest_deadline;
        drop(queue);
        self.log.flush_requested().notify();
        if count >= self.group_target.load(Ordering::Acquire) {
            self.group_complete.notify();
        }
        if wake_deadline_thread {
            self.deadline_wakeup.notify_one();
        }
    }

    /// Syncs everything that has been appended to the log, on the caller's thread.
    ///
    /// # Errors
    /// If the sync fails. All waiting senders get the same error, and the store refuses messages from then on.
    pub(crate) fn flush(&self) -> Result<(), Arc<Refusal>> {
        self.flush_and_answer().map(|_| ())
    }

    fn flush_and_answer(&self) -> Result<FlushStats, Arc<Refusal>> {
        let mut scratch = self.flushing.lock();
        let flushed = self.sync_appended();
        let answered = self.answer_waiters(flushed.as_ref().err(), &mut scratch);
        flushed.map(|sync_time| FlushStats {
            answered,
            sync_time,
        })
    }

    /// Flushes, and reports the sync to the monitor that detects a hung disk. The monitored time includes the wait for
    /// the `flushing` lock, so a sync that hangs on another thread is detected too.
    fn flush_monitored(&self) -> FlushStats {
        let bytes = u64::try_from(self.unflushed_bytes()).unwrap_or(0);
        let sync = self.log.syncs.start(time_since_boot(), bytes);
        let stats = self.flush_and_answer().unwrap_or_default();
        match stats.sync_time {
            Some(time) => self.log.syncs.finish(sync, time),
            None => self.log.syncs.finish_untimed(sync),
        }
        stats
    }

    /// For a simulated store without threads. An error needs no handling here, because the waiters get it and the store
    /// refuses further messages.
    pub(crate) fn flush_if_needed(&self) {
        if self.should_flush_now() {
            let _ = self.flush();
        }
    }

    /// Returns how long the sync took, or `None` if everything was on disk already.
    fn sync_appended(&self) -> Result<Option<Duration>, Arc<Refusal>> {
        // After a failure, another sync could report success although bytes were lost.
        if let Some(failure) = self.write_gate.failure() {
            return Err(failure);
        }
        let store_timestamp = self.log.last_store_timestamp();
        let (from, to) = (self.log.flushed_offset().get(), self.log.max_offset().get());
        if from >= to {
            return Ok(None);
        }
        let counters = &self.log.counters;
        let started = Instant::now();
        let bytes = u64::try_from(to - from).unwrap_or(0);
        self.sync_range(from, to)?;
        let time = started.elapsed();
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        add(&counters.flushes, 1);
        add(&counters.flush_nanos, nanos);
        add(&counters.flushed_bytes, bytes);
        counters.flush_nanos_max.fetch_max(nanos, Ordering::Relaxed);
        self.checkpoint.set_flushed(to, store_timestamp);
        self.log.set_flushed(to);
        Ok(Some(time))
    }

    fn sync_range(&self, from: i64, to: i64) -> Result<(), Arc<Refusal>> {
        for file in self.log.files_in(from, to) {
            // Make the whole range read-only at once. Otherwise the sync would write-protect the dirty pages one by
            // one, which is slower.
            file.map_for_reading(from, to);
            if let Err(error) = file.sync_range(from, to) {
                add(&self.log.counters.flush_failures, 1);
                return Err(self
                    .write_gate
                    .fail(&file.path, format!("sync failed: {error}")));
            }
        }
        Ok(())
    }

    /// Answers the senders whose messages are on disk, or all of them after a failure. Returns how many.
    fn answer_waiters(&self, failure: Option<&Arc<Refusal>>, scratch: &mut FlushScratch) -> usize {
        let flushed_end = self.log.flushed_offset().get();
        {
            let mut queue = self.queue.lock();
            for request in queue.waiting.drain(..) {
                if failure.is_some() || request.end <= flushed_end {
                    scratch.done.push(request);
                } else {
                    scratch.remaining.push_back(request);
                }
            }
            std::mem::swap(&mut queue.waiting, &mut scratch.remaining);
            self.waiter_count
                .store(queue.waiting.len(), Ordering::Release);
        }
        let answered = scratch.done.len();
        add(&self.log.counters.flush_waiters, answered as u64);
        for request in scratch.done.drain(..) {
            request.waiter.done(match failure {
                Some(failure) if request.end > flushed_end => {
                    FlushOutcome::Failed(Arc::clone(failure))
                }
                _ => FlushOutcome::Flushed,
            });
        }
        answered
    }

    fn run(&self) {
        let mut last_check = Instant::now();
        let mut last_flush = last_check;
        let (mut answered, mut sync_time) = (0, Duration::ZERO);
        while !self.stop.load(Ordering::Acquire) {
            self.wait_for_group(answered, sync_time);
            answered = 0;
            let settings_version = self.settings_version.load(Ordering::Acquire);
            let period = self.settings().check_period(sync_time);
            let until_next_check = period.saturating_sub(last_check.elapsed());
            self.log.flush_requested().wait(until_next_check, || {
                self.should_flush_now()
                    || self.settings_version.load(Ordering::Acquire) != settings_version
            });
            last_check = Instant::now();
            if self.stop.load(Ordering::Acquire) {
                return;
            }
            let due = || (self.settings()).is_due(self.unflushed_bytes(), last_flush.elapsed());
            if self.should_flush_now() || due() {
                last_flush = last_check;
                answered = self.flush_monitored().answered;
                sync_time = last_flush.elapsed();
            }
        }
    }

    fn run_checkpoints(&self) {
        let is_stopped = || self.stop.load(Ordering::Acquire);
        while !self.stopped.wait(CHECKPOINT_INTERVAL, is_stopped) {
            // The write is monitored, so that a hung disk is noticed even if no more messages arrive.
            let log_bytes = 0;
            let sync = self.log.syncs.start(time_since_boot(), log_bytes);
            if let Err(error) = self.checkpoint.write_if_changed() {
                tracing::warn!(%error, "the checkpoint could not be written");
            }
            self.log.syncs.finish_untimed(sync);
        }
    }

    /// Waits a little until as many senders are waiting as were answered after the last sync, which took `sync_time`.
    fn wait_for_group(&self, answered: usize, sync_time: Duration) {
        if !is_worth_gathering(answered, self.waiter_count.load(Ordering::Acquire)) {
            return;
        }
        let limit = (sync_time / GROUP_WAIT_DIVISOR).min(MAX_GROUP_WAIT);
        let is_complete = || {
            self.waiter_count.load(Ordering::Acquire) >= answered
                || self.stop.load(Ordering::Acquire)
        };
        self.group_target.store(answered, Ordering::Release);
        self.group_complete.wait(limit, is_complete);
        self.group_target.store(usize::MAX, Ordering::Release);
    }

    /// Whether the flush thread must act before its next periodic check: it is stopping, a sender waits, or there are
    /// more unflushed bytes than the settings allow.
    fn should_flush_now(&self) -> bool {
        let failed = self.write_gate.failure().is_some();
        let settings = self.settings();
        let too_much_unflushed = || match (self.is_sync_flush, settings.is_periodic_only) {
            (true, _) => self.unflushed_bytes() > 0,
            (false, true) => false,
            (false, false) => self.unflushed_bytes() >= settings.min_bytes.max(1),
        };
        self.stop.load(Ordering::Acquire)
            || self.waiter_count.load(Ordering::Acquire) > 0
            || (!failed && too_much_unflushed())
    }

    fn unflushed_bytes(&self) -> i64 {
        self.log.max_offset().get() - self.log.flushed_offset().get()
    }

    fn run_deadlines(&self) {
        let mut queue = self.queue.lock();
        while !queue.stop {
            let now = Instant::now();
            let overdue = queue
                .waiting
                .partition_point(|request| request.deadline <= now);
            if overdue > 0 {
                let late: Vec<_> = queue.waiting.drain(..overdue).collect();
                self.waiter_count
                    .store(queue.waiting.len(), Ordering::Release);
                drop(queue);
                add(&self.log.counters.flush_timeouts, late.len() as u64);
                late.into_iter()
                    .for_each(|request| request.waiter.done(FlushOutcome::TimedOut));
                queue = self.queue.lock();
                continue;
            }
            match queue.waiting.front().map(|request| request.deadline) {
                Some(deadline) => {
                    self.deadline_wakeup.wait_until(&mut queue, deadline);
                }
                // No sender waits, so sleep for `syncFlushTimeout`. A sender that arrives meanwhile need not wake this
                // thread, because the sender's deadline lies after that sleep. If no sender has arrived by then, sleep
                // until one does.
                None => {
                    let timed_out = self
                        .deadline_wakeup
                        .wait_for(&mut queue, self.settings().timeout)
                        .timed_out();
                    if timed_out && queue.waiting.is_empty() && !queue.stop {
                        queue.is_deadline_thread_parked = true;
                        self.deadline_wakeup.wait(&mut queue);
                        queue.is_deadline_thread_parked = false;
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const HOUR: Duration = Duration::from_secs(3600);

    fn settings(change: impl FnOnce(&mut StoreConfig)) -> Settings {
        let mut config = StoreConfig::new("/s");
        change(&mut config);
        Settings::of(&config)
    }

    #[test]
    fn a_sync_waits_neither_for_a_lone_sender_nor_if_a_group_has_formed() {
        assert!(is_worth_gathering(2, 0) && is_worth_gathering(64, 3));
        assert!(!is_worth_gathering(1, 0) && !is_worth_gathering(6, 4));
    }

    #[test]
    fn by_default_a_single_byte_is_on_disk_500_ms_later() {
        let settings = settings(|_| {});
        assert!(settings.is_due(1, Duration::ZERO));
        assert!(!settings.is_due(0, HOUR));
        for sync_time in [0, 5, 40, 100, 200].map(|ms| ms * MS) {
            // Bytes that are appended when one flush starts are on disk when the next one ends.
            let latest = settings.check_period(sync_time) + sync_time;
            assert!(latest <= 500 * MS, "{sync_time:?} {latest:?}");
        }
        assert_eq!(settings.check_period(HOUR), 250 * MS);
    }

    #[test]
    fn fewer_bytes_than_the_least_pages_are_flushed_after_the_thorough_interval() {
        let settings = settings(|config| config.flush_commit_log_thorough_interval_ms = 10_000);
        assert!(settings.is_due(4 * PAGE, Duration::ZERO));
        assert!(!settings.is_due(4 * PAGE - 1, 9_000 * MS));
        assert!(settings.is_due(1, 9_500 * MS));
    }
}
