//! The thread that fills the key index from the commit log. It follows the dispatcher, which fills the consume queues,
//! and never delays it. After a crash, or if the index was lost, it starts further back. Only queries wait for it, and
//! only for a short time.
//!
//! Not here: how the index stores a record (`index`).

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

/// Pause before a failed batch is repeated.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Signals end all waits. This limit only matters if a signal is lost.
const MAX_WAIT: Duration = Duration::from_secs(3600);
/// Pause when everything is indexed. Messages that arrive meanwhile are indexed together, so not every message wakes
/// the thread.
const IDLE_PAUSE: Duration = Duration::from_millis(2);

/// Fills the index on its own thread.
#[derive(Debug)]
pub struct Indexer {
    log: Arc<CommitLog>,
    pub(crate) index: Arc<Index>,
    dispatcher: Arc<Dispatcher>,
    damage: Arc<DamageList>,
    delay_levels: Arc<DelayLevels>,
    position: AtomicI64,
    /// Held while the index and `position` change.
    writing: Mutex<()>,
    progress: Signal,
    stop: AtomicBool,
}

impl Indexer {
    pub(crate) fn new(
        log: Arc<CommitLog>,
        index: Arc<Index>,
        dispatcher: Arc<Dispatcher>,
        damage: Arc<DamageList>,
        delay_levels: Arc<DelayLevels>,
    ) -> Self {
        let position = AtomicI64::new(index.needed_from().max(log.min_offset().get()).max(0));
        Self {
            log,
            index,
            dispatcher,
            damage,
            delay_levels,
            position,
            writing: Mutex::default(),
            progress: Signal::default(),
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
        self.progress
            .wait(timeout, || self.position() >= end || self.is_stopped())
            && self.position() >= end
    }

    /// Builds the index again, beginning with the file that should have the keys of the record at `physical`.
    pub(crate) fn rebuild_from(&self, physical: i64) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        if self.is_stopped() {
            return Ok(());
        }
        tracing::warn!(
            physical,
            "the index is damaged and is built again from the log: meanwhile queries by key miss messages"
        );
        add(&self.log.check_counters.index_rebuilds, 1);
        let dropped = self.index.drop_damaged(physical);
        let from = self.index.needed_from().max(self.log.min_offset().get());
        self.position.fetch_min(from, Ordering::AcqRel);
        self.dispatcher.progress().notify();
        dropped
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// Ends the thread after its present batch.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.dispatcher.progress().notify();
        self.progress.notify();
    }

    /// Runs the pending work of dispatcher and indexer on the caller's thread, for a simulated store without threads.
    pub(crate) fn run_inline(&self) {
        self.dispatcher.run_inline();
        let is_behind = || self.position() < self.dispatcher.position() && !self.is_stopped();
        if is_behind() {
            let mut tailer = self.tailer();
            while is_behind() && self.index_batch(&mut tailer, &mut Vec::new()).is_ok() {}
        }
    }

    fn tailer(&self) -> LogTailer {
        let (log, damage) = (Arc::clone(&self.log), Arc::clone(&self.damage));
        let mut tailer = LogTailer::new(
            log,
            damage,
            Arc::clone(&self.delay_levels),
            self.position().get(),
        );
        tailer.set_already_checked(true);
        tailer
    }

    /// The loop of the thread.
    pub(crate) fn run(&self) {
        let mut tailer = self.tailer();
        let (mut keys, mut failing) = (Vec::new(), false);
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
                        std::thread::sleep(IDLE_PAUSE);
                    }
                }
                Err(error) => {
                    if !std::mem::replace(&mut failing, true) {
                        tracing::error!(%error, "the index cannot be written; queries by key miss newer messages; retrying");
                    }
                    self.dispatcher
                        .progress()
                        .wait(RETRY_BACKOFF, || self.is_stopped());
                }
            }
        }
    }

    /// Indexes one batch. `keys` is a reusable scratch buffer.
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
            // The dispatcher has already skipped this offset, or its file is missing. So there is nothing to index
            // here.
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
