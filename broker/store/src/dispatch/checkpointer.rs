//! The thread that writes queues and index to disk and then records in the checkpoint what is there
//! (`DefaultMessageStore` of RocketMQ 4.9.8).
//!
//! Not here: flushing the log (`flush`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::dispatcher::Dispatcher;
use parking_lot::RwLock;

use crate::checkpoint::Checkpoint;
use crate::config::StoreConfig;
use crate::consume_queue::ConsumeQueues;
use crate::error::StoreError;
use crate::index::Index;
use crate::read::Reader;
use crate::signal::Signal;

/// A start after a crash reads the log from the checkpoint on. So that is also written when so many bytes have been dispatched.
const CHECKPOINT_BYTES: i64 = 1 << 30;

/// Flushes queues and index of a store.
#[derive(Debug)]
pub(crate) struct Checkpointer {
    queues: Arc<ConsumeQueues>,
    index: Arc<Index>,
    dispatcher: Arc<Dispatcher>,
    checkpoint: Arc<Checkpoint>,
    reader: Arc<Reader>,
    settings: RwLock<Settings>,
    /// Counts changes of the settings.
    changes: AtomicUsize,
    stop: AtomicBool,
    woken: Signal,
}

/// Settings that can change at run time.
#[derive(Clone, Copy, Debug)]
struct Settings {
    interval: Duration,
    least_pages: u64,
    thorough_interval: Duration,
}

impl Settings {
    fn of(config: &StoreConfig) -> Self {
        Self {
            interval: Duration::from_millis(config.flush_interval_consume_queue_ms.max(1)),
            least_pages: config.flush_consume_queue_least_pages,
            thorough_interval: Duration::from_millis(
                config.flush_consume_queue_thorough_interval_ms,
            ),
        }
    }
}

impl Checkpointer {
    pub(crate) fn new(
        config: &StoreConfig,
        queues: Arc<ConsumeQueues>,
        index: Arc<Index>,
        dispatcher: Arc<Dispatcher>,
        checkpoint: Arc<Checkpoint>,
        reader: Arc<Reader>,
    ) -> Self {
        Self {
            queues,
            index,
            dispatcher,
            checkpoint,
            reader,
            settings: RwLock::new(Settings::of(config)),
            changes: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
            woken: Signal::default(),
        }
    }

    /// Applies changed settings at once.
    pub(crate) fn reconfigure(&self, config: &StoreConfig) {
        *self.settings.write() = Settings::of(config);
        self.changes.fetch_add(1, Ordering::AcqRel);
        self.woken.notify();
    }

    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.woken.notify();
    }

    /// The loop of the thread.
    pub(crate) fn run(&self) {
        let (mut thorough, mut checked) = (Instant::now(), self.dispatcher.position().get());
        loop {
            let (settings, changes) = (*self.settings.read(), self.changes.load(Ordering::Acquire));
            self.woken.wait(settings.interval, || {
                self.stop.load(Ordering::Acquire) || self.changes.load(Ordering::Acquire) != changes
            });
            if self.stop.load(Ordering::Acquire) {
                return;
            }
            let settings = *self.settings.read();
            let position = self.dispatcher.position().get();
            let due = thorough.elapsed() >= settings.thorough_interval
                || position - checked >= CHECKPOINT_BYTES;
            if due {
                (thorough, checked) = (Instant::now(), position);
                self.reader.rest();
            }
            let flushed = if due {
                self.flush_all()
            } else {
                self.queues.flush(settings.least_pages)
            };
            if let Err(error) = flushed {
                // What is not flushed is not in the checkpoint either, so the next start makes it again from the log.
                tracing::error!(%error, "consume queues or index cannot be flushed");
            }
        }
    }

    /// Writes everything that is dispatched to disk, and then the checkpoint.
    pub(crate) fn flush_all(&self) -> Result<(), StoreError> {
        // Read before the flush: later entries may not be on disk after it.
        let (position, timestamp) = (
            self.dispatcher.position().get(),
            self.dispatcher.store_timestamp(),
        );
        self.queues.flush(0)?;
        self.queues.release_idle_memory();
        self.queues.write_queue_list()?;
        if timestamp > 0 {
            self.checkpoint.set_dispatched(position, timestamp);
        }
        if let Some(timestamp) = self.index.flush()? {
            self.checkpoint.set_index_timestamp(timestamp);
        }
        self.checkpoint.write_if_changed()
    }
}
