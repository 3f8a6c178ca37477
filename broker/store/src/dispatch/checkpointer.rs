//! The thread that syncs the consume queues and the key index, and then records in the checkpoint file up to which
//! commit-log offset they are on disk (`DefaultMessageStore` of RocketMQ 4.9.8).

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
use crate::offset::PhysicalOffset;
use crate::read::Reader;
use crate::signal::Signal;

/// After this many dispatched bytes, a checkpoint is written early, to limit how much of the log recovery reads after a
/// crash.
const CHECKPOINT_BYTES: i64 = 1 << 30;

#[derive(Debug)]
pub(crate) struct Checkpointer {
    queues: Arc<ConsumeQueues>,
    index: Arc<Index>,
    dispatcher: Arc<Dispatcher>,
    checkpoint: Arc<Checkpoint>,
    reader: Arc<Reader>,
    settings: RwLock<Settings>,
    settings_version: AtomicUsize,
    stop: AtomicBool,
    wakeup: Signal,
}

#[derive(Clone, Copy, Debug)]
struct Settings {
    flush_interval: Duration,
    min_dirty_pages: u64,
    checkpoint_interval: Duration,
}

impl Settings {
    fn of(config: &StoreConfig) -> Self {
        Self {
            flush_interval: Duration::from_millis(config.flush_interval_consume_queue_ms.max(1)),
            min_dirty_pages: config.flush_consume_queue_least_pages,
            checkpoint_interval: Duration::from_millis(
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
            settings_version: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
            wakeup: Signal::default(),
        }
    }

    pub(crate) fn reconfigure(&self, config: &StoreConfig) {
        *self.settings.write() = Settings::of(config);
        self.settings_version.fetch_add(1, Ordering::AcqRel);
        self.wakeup.notify();
    }

    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.wakeup.notify();
    }

    pub(crate) fn run(&self) {
        let (mut last_checkpoint, mut checkpointed_offset) =
            (Instant::now(), self.dispatcher.position().get());
        loop {
            let (settings, settings_version) = (
                *self.settings.read(),
                self.settings_version.load(Ordering::Acquire),
            );
            self.wakeup.wait(settings.flush_interval, || {
                self.stop.load(Ordering::Acquire)
                    || self.settings_version.load(Ordering::Acquire) != settings_version
            });
            if self.stop.load(Ordering::Acquire) {
                return;
            }
            let settings = *self.settings.read();
            let position = self.dispatcher.position().get();
            let is_checkpoint_due = last_checkpoint.elapsed() >= settings.checkpoint_interval
                || position - checkpointed_offset >= CHECKPOINT_BYTES;
            if is_checkpoint_due {
                (last_checkpoint, checkpointed_offset) = (Instant::now(), position);
                self.reader.release_idle_memory();
            }
            let flushed = if is_checkpoint_due {
                self.flush_all()
            } else {
                self.queues.flush(settings.min_dirty_pages)
            };
            if let Err(error) = flushed {
                // The checkpoint does not cover unflushed entries, so the next recovery rebuilds them from the log.
                tracing::error!(%error, "consume queues or index cannot be flushed");
            }
        }
    }

    /// As [`Self::flush_all`], unless the entries of the log below `offset` are already on disk.
    pub(crate) fn flush_below(&self, offset: PhysicalOffset) -> Result<(), StoreError> {
        if self.checkpoint.content().dispatched_offset >= Some(offset.get()) {
            return Ok(());
        }
        self.flush_all()
    }

    /// Syncs everything that is dispatched, and then writes the checkpoint.
    pub(crate) fn flush_all(&self) -> Result<(), StoreError> {
        // Read the position before flushing: entries dispatched during the flush may not reach the disk, so the
        // checkpoint must not cover them.
        let (position, timestamp) = (
            self.dispatcher.position().get(),
            self.dispatcher.store_timestamp(),
        );
        let min_dirty_pages = 0;
        self.queues.flush(min_dirty_pages)?;
        self.queues.release_idle_memory();
        self.queues.write_queue_list()?;
        // A timestamp of 0 means that no record is known yet.
        if timestamp > 0 {
            self.checkpoint.set_dispatched(position, timestamp);
        }
        if let Some(timestamp) = self.index.flush()? {
            self.checkpoint.set_index_timestamp(timestamp);
        }
        self.checkpoint.write_if_changed()
    }
}
