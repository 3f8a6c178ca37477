//! The thread that fills the key index from the commit log. It trails the dispatcher, and never delays it. At startup
//! it resumes where the index ends, which may be far back after a crash or the loss of the index. Only queries by key
//! wait for the indexer, and only briefly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::dispatcher::Dispatcher;
use super::tailer::{BatchEnd, LogTailer};
use crate::commit_log::CommitLog;
use crate::counters::add;
use crate::damage::DamageList;
use crate::delay_level::DelayLevels;
use crate::error::StoreError;
use crate::index::{Index, Key};
use crate::offset::PhysicalOffset;
use crate::signal::Signal;

const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The timeout for waiting on the dispatcher. It expires only if the store is idle or a wake-up is lost.
const MAX_WAIT: Duration = Duration::from_secs(3600);
/// Limits of the pause when everything is indexed. Messages that arrive meanwhile are indexed together, so that not every
/// message wakes the thread. A search ends the pause.
const MIN_PAUSE: Duration = Duration::from_millis(2);
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// About this much of the log should arrive during one pause. Much more would leave the processor's cache, and would keep
/// a core from the senders for too long.
const BYTES_PER_PAUSE: f64 = 128e3;

#[derive(Debug)]
pub struct Indexer {
    log: Arc<CommitLog>,
    pub(crate) index: Arc<Index>,
    dispatcher: Arc<Dispatcher>,
    damaged_ranges: Arc<DamageList>,
    delay_levels: Arc<DelayLevels>,
    position: AtomicI64,
    /// Held while the index and `position` change.
    writing: Mutex<()>,
    /// Notified when `position` advances, or the indexer stops.
    progress: Signal,
    /// The highest offset that a search has waited for.
    awaited: AtomicI64,
    /// Notified when `awaited` advances, or the indexer stops.
    demand: Signal,
    stop: AtomicBool,
}

impl Indexer {
    pub(crate) fn new(
        log: Arc<CommitLog>,
        index: Arc<Index>,
        dispatcher: Arc<Dispatcher>,
        damaged_ranges: Arc<DamageList>,
        delay_levels: Arc<DelayLevels>,
    ) -> Self {
        let position = AtomicI64::new(index.needed_from().max(log.min_offset().get()).max(0));
        Self {
            log,
            index,
            dispatcher,
            damaged_ranges,
            delay_levels,
            position,
            writing: Mutex::default(),
            progress: Signal::default(),
            awaited: AtomicI64::new(0),
            demand: Signal::default(),
            stop: AtomicBool::new(false),
        }
    }

    /// Records below this offset are in the index.
    #[must_use]
    pub fn position(&self) -> PhysicalOffset {
        PhysicalOffset(self.position.load(Ordering::Acquire))
    }

    /// Waits until everything below `end` is in the index. Returns false if that takes longer than `timeout`.
    pub fn wait_for(&self, end: PhysicalOffset, timeout: Duration) -> bool {
        if self.log.disk.is_without_threads() {
            self.run_inline();
            return self.position() >= end;
        }
        if self.position() < end {
            self.awaited.fetch_max(end.get(), Ordering::AcqRel);
            self.demand.notify();
        }
        self.progress
            .wait(timeout, || self.position() >= end || self.is_stopped())
            && self.position() >= end
    }

    /// Drops the index file that covers the commit log offset `physical`, and all later files. Moves `position` back,
    /// so that the thread rebuilds them.
    pub(crate) fn rebuild_from(&self, physical: i64) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        if self.is_stopped() {
            return Ok(());
        }
        tracing::warn!(
            physical,
            "the index is damaged and is built again from the log: meanwhile queries by key miss messages"
        );
        add(&self.log.counters.index_rebuilds, 1);
        let drop_result = self.index.drop_damaged(physical);
        let from = self.index.needed_from().max(self.log.min_offset().get());
        self.position.fetch_min(from, Ordering::AcqRel);
        // Wake the indexer's thread, which waits on the dispatcher's signal.
        self.dispatcher.progress().notify();
        drop_result
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// Ends the thread after its present batch.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.dispatcher.progress().notify();
        self.progress.notify();
        self.demand.notify();
    }

    /// Runs the pending work of dispatcher and indexer on the caller's thread, for a simulated store without threads.
    pub(crate) fn run_inline(&self) {
        self.dispatcher.run_inline();
        let is_behind = || self.position() < self.dispatcher.position() && !self.is_stopped();
        if is_behind() {
            let mut tailer = self.new_tailer();
            while is_behind() && self.index_batch(&mut tailer, &mut Vec::new()).is_ok() {}
        }
    }

    fn new_tailer(&self) -> LogTailer {
        let (log, damaged_ranges) = (Arc::clone(&self.log), Arc::clone(&self.damaged_ranges));
        let mut tailer = LogTailer::new(
            log,
            damaged_ranges,
            Arc::clone(&self.delay_levels),
            self.position().get(),
        );
        // The dispatcher has validated these records already.
        tailer.set_already_checked(true);
        tailer
    }

    pub(crate) fn run(&self) {
        let mut tailer = self.new_tailer();
        let (mut keys, mut failing) = (Vec::new(), false);
        let (mut pause, mut paused_at) = (MIN_PAUSE, self.position());
        loop {
            self.dispatcher.progress().wait(MAX_WAIT, || {
                self.dispatcher.position() > self.position() || self.is_stopped()
            });
            if self.is_stopped() {
                return;
            }
            match self.index_batch(&mut tailer, &mut keys) {
                Ok(()) => {
                    failing = false;
                    if self.position() >= self.dispatcher.position() {
                        pause = next_pause(pause, self.position().get() - paused_at.get());
                        paused_at = self.position();
                        self.demand.wait(pause, || {
                            self.awaited.load(Ordering::Acquire) > self.position().get()
                                || self.is_stopped()
                        });
                    }
                }
                Err(error) => {
                    let was_failing = std::mem::replace(&mut failing, true);
                    if !was_failing {
                        tracing::error!(
                            %error,
                            "the index cannot be written; queries by key miss newer messages; retrying"
                        );
                    }
                    self.dispatcher
                        .progress()
                        .wait(RETRY_BACKOFF, || self.is_stopped());
                }
            }
        }
    }

    /// `keys` is a reusable scratch buffer.
    fn index_batch(&self, tailer: &mut LogTailer, keys: &mut Vec<Key>) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        let from = self.position().get();
        let limit = self.dispatcher.position().get();
        debug_assert!(from <= limit, "the index follows the dispatcher");
        let mut records = 0;
        keys.clear();
        let batch = tailer.read_batch(from, limit, |record| {
            records += 1;
            Key::collect(record, keys);
            Ok(())
        })?;
        if records > 0 {
            self.index.put_keys(keys)?;
        }
        self.index.write_out()?;
        let to = match batch {
            BatchEnd::Until(to) if to > from => to,
            // Nothing could be read at `from`, although the dispatcher is past it. Either the dispatcher has skipped
            // this offset, or its log file is missing. Continue with the next file.
            BatchEnd::Until(_) | BatchEnd::Stuck { .. } => self
                .log
                .next_file_start(PhysicalOffset(from))
                .get()
                .min(limit),
        };
        add(&self.log.counters.indexed_records, records);
        self.position.store(to, Ordering::Release);
        self.progress.notify();
        Ok(())
    }
}

/// `bytes` of the log have arrived since the `last` pause began.
fn next_pause(last: Duration, bytes: i64) -> Duration {
    last.mul_f64(BYTES_PER_PAUSE / bytes.max(1) as f64)
        .clamp(MIN_PAUSE, MAX_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_is_long_at_a_light_load_and_short_at_a_heavy_one() {
        let settled = |bytes_per_second: f64| {
            let after = |pause: Duration| {
                next_pause(pause, (bytes_per_second * pause.as_secs_f64()) as i64)
            };
            after(after(MIN_PAUSE)).as_millis()
        };
        assert_eq!([0.0, 1e6, 16e6, 1e9].map(settled), [100, 100, 8, 2]);
    }
}
