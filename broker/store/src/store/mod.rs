//! The whole message store: the commit log, the consume queues, the key index, their threads, and reading.
//!
//! Closing has these steps: the store stops accepting messages and flushes the log, dispatcher and indexer catch up and
//! end, queues and index are flushed, and the log is closed.
//!
//! All topics share the log, so deleting a topic leaves its records there. The store removes its queues, and remembers
//! a log offset below which the topic's records count as deleted. There are two ways to delete:
//!
//! - `delete_topic_below` is the usual one. The broker has written the deletion to the journal, which gives every
//!   replica the same offset.
//! - `delete_topic` and `clean_unused_topics` have no journal record, and use the current end of the log.
//!   `delete_topic` serves a slave whose master has no journal, such as RocketMQ.
//!
//! Threads: `store-dispatch` (log → queues), `store-index` (log → index), `store-ckpt` (queues and index → disk),
//! `store-cleaner` (old files), and those of [`LogStore`].

mod replication;
mod retention;

use std::collections::HashSet;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use minimq_protocol::name;
use parking_lot::Mutex;

use crate::append::message::{AppendMessage, AppendOutcome};
use crate::append::queue_offsets::QueueOffsets;
use crate::append::{Appended, Author};
use crate::clock::StoreClock;
use crate::commit_log::CommitLog;
use crate::commit_log::scanner::LogScanner;
use crate::config::StoreConfig;
use crate::consume_queue::ConsumeQueues;
use crate::counters::add;
use crate::delay_level::DelayLevels;
use crate::dispatch::checkpointer::Checkpointer;
use crate::dispatch::derived::DerivedData;
use crate::dispatch::indexer::Indexer;
use crate::dispatch::last_stop::PreRecoveryState;
use crate::dispatch::{DispatchListener, Dispatcher, FilterBits};
use crate::error::StoreError;
use crate::flush::FlushWaiter;
use crate::index::Index;
use crate::io::{Disk, RealDisk};
use crate::log_store::LogStore;
use crate::offset::{PhysicalOffset, QueueOffset};
use crate::read::rebuild::LIGHT_QUEUE_PREFIX;
use crate::read::{QueryResult, Reader};
use crate::recovery::RecoveryProgress;
use crate::retention::Cleaner;
use crate::sizes::with_sizes_of_files;
use crate::thread::spawn;

/// When closing, the store waits this long for the queues, and then for the index, to catch up with the log. The next
/// start adds what is missing.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// A query by key waits at most this long for the index to catch up with the dispatcher.
const INDEX_WAIT_TIMEOUT: Duration = Duration::from_millis(500);

/// Topics whose queues are never deleted as unused, although the broker's topic table does not list them.
const KEPT_TOPICS: [&str; 5] = [
    name::TRANS_HALF_TOPIC,
    name::TIMER_TOPIC,
    name::SCHEDULE_TOPIC,
    name::TRANS_OP_HALF_TOPIC,
    name::JOURNAL_TOPIC,
];

/// System topics that hold delayed or transactional messages for other topics. While they have messages, the deletion
/// of a topic must be recorded even if that topic has no queues, because some of those messages may be for it.
const STAGING_TOPICS: [&str; 4] = [
    name::TIMER_TOPIC,
    name::SCHEDULE_TOPIC,
    name::TRANS_HALF_TOPIC,
    name::TRANS_CHECK_MAX_TIME_TOPIC,
];

/// An open store. If it is dropped without [`Store::close`], the next start finds it as after a crash.
#[derive(Debug)]
pub struct Store {
    log_store: LogStore,
    queues: Arc<ConsumeQueues>,
    dispatcher: Arc<Dispatcher>,
    indexer: Option<Arc<Indexer>>,
    checkpointer: Arc<Checkpointer>,
    cleaner: Arc<Cleaner>,
    reader: Arc<Reader>,
    pre_recovery: PreRecoveryState,
    /// Only one deletion of topics runs at a time.
    deletion: Mutex<()>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Store {
    /// Opens the store that lies under `config.store_path_root_dir`, or makes a new one there.
    ///
    /// # Errors
    /// [`StoreError::Locked`] if another process has the store open. Other errors if the configuration is invalid or
    /// recovery fails.
    pub fn open(
        config: &StoreConfig,
        progress: impl FnMut(RecoveryProgress),
    ) -> Result<Self, StoreError> {
        Self::open_on(config, Arc::new(RealDisk), StoreClock::System, progress)
    }

    /// As [`Store::open`], with the given disk and clock.
    pub fn open_on(
        config: &StoreConfig,
        disk: Arc<dyn Disk>,
        clock: StoreClock,
        progress: impl FnMut(RecoveryProgress),
    ) -> Result<Self, StoreError> {
        config.check()?;
        let config = &with_sizes_of_files(config, &*disk)?;
        let queues = Arc::new(ConsumeQueues::new(config, Arc::clone(&disk)));
        let index = Arc::new(Index::new(config, Arc::clone(&disk)));
        let mut derived = DerivedData::new(&queues, &index);
        let log_store = LogStore::open(config, disk, clock.clone(), &mut derived, progress)?;
        let pre_recovery = derived.pre_recovery;
        let log = Arc::clone(log_store.log());
        // A log without files reports a negative minimum. Use its end as its start.
        let log_min = match log.min_offset().get() {
            min @ 0.. => min,
            _ => log.max_offset().get(),
        };
        finish_queue_recovery(&queues, &log_store)?;
        queues.raise_min(log_min)?;
        // Loading has left the last entries of each queue in memory.
        queues.release_idle_memory();
        let (damage, write_gate) = (Arc::clone(log_store.damage()), Arc::clone(log_store.gate()));
        // The setting was checked when the log was opened.
        let delay_levels =
            Arc::new(DelayLevels::parse(&config.message_delay_level).unwrap_or_default());
        let dispatcher = Arc::new(Dispatcher::new(
            Arc::clone(&log),
            Arc::clone(&queues),
            Arc::clone(&damage),
            Arc::clone(&delay_levels),
            Arc::clone(&write_gate),
        ));
        let indexer = config.message_index_enable.then(|| {
            let (log, index) = (Arc::clone(&log), Arc::clone(&index));
            Arc::new(Indexer::new(
                log,
                index,
                Arc::clone(&dispatcher),
                Arc::clone(&damage),
                Arc::clone(&delay_levels),
            ))
        });
        let reader = Arc::new(Reader::new(
            config,
            Arc::clone(&log),
            Arc::clone(&queues),
            Arc::clone(&index),
            damage,
            delay_levels,
        ));
        let checkpointer = Arc::new(Checkpointer::new(
            config,
            Arc::clone(&queues),
            Arc::clone(&index),
            Arc::clone(&dispatcher),
            Arc::clone(log_store.checkpoint()),
            Arc::clone(&reader),
        ));
        let cleaner = Cleaner::new(
            config,
            Arc::clone(&log),
            Arc::clone(&queues),
            Arc::clone(&index),
            Arc::clone(&checkpointer),
            write_gate,
            clock,
        );
        let store = Self {
            log_store,
            queues,
            dispatcher,
            indexer,
            checkpointer,
            cleaner: Arc::new(cleaner),
            reader,
            pre_recovery,
            deletion: Mutex::default(),
            threads: Mutex::default(),
        };
        if !store.log_store.disk().is_without_threads() {
            store.start_threads()?;
        }
        Ok(store)
    }

    fn start_threads(&self) -> Result<(), StoreError> {
        let mut threads = self.threads.lock();
        threads.push(spawn("store-dispatch", &self.dispatcher, Dispatcher::run)?);
        if let Some(indexer) = &self.indexer {
            threads.push(spawn("store-index", indexer, Indexer::run)?);
        }
        threads.push(spawn("store-ckpt", &self.checkpointer, Checkpointer::run)?);
        threads.push(spawn("store-cleaner", &self.cleaner, Cleaner::run)?);
        Ok(())
    }

    #[must_use]
    pub fn log_store(&self) -> &LogStore {
        &self.log_store
    }

    #[must_use]
    pub fn log(&self) -> &Arc<CommitLog> {
        self.log_store.log()
    }

    #[must_use]
    pub fn queues(&self) -> &Arc<ConsumeQueues> {
        &self.queues
    }

    /// The caller may keep the reader as long as the store is open.
    #[must_use]
    pub fn reader(&self) -> &Arc<Reader> {
        &self.reader
    }

    #[must_use]
    pub fn dispatcher(&self) -> &Arc<Dispatcher> {
        &self.dispatcher
    }

    /// `None` with `messageIndexEnable=false`.
    #[must_use]
    pub fn indexer(&self) -> Option<&Arc<Indexer>> {
        self.indexer.as_ref()
    }

    #[must_use]
    pub fn cleaner(&self) -> &Arc<Cleaner> {
        &self.cleaner
    }

    /// Applies the settings that can change while the store is open: the maximum message size, the limits for reading,
    /// when and how often the store flushes, the time limit for flushes, when files are deleted, and the thresholds for
    /// full disks. Others keep their value until the next start.
    pub fn reconfigure(&self, config: &StoreConfig) {
        self.log_store.reconfigure(config);
        self.checkpointer.reconfigure(config);
        self.cleaner.reconfigure(config);
        self.reader.reconfigure(config);
    }

    /// See [`LogStore::append_as`].
    pub fn append(
        &self,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Appended {
        self.log_store
            .append_as(Author::Producer, messages, outcomes)
    }

    /// Must be called after [`Self::append_without_notify`], which wakes no thread. Dispatches the new records on this
    /// thread if they are few ([`Dispatcher::dispatch_here`]). Otherwise wakes the dispatch thread.
    pub fn dispatch_appended(&self) {
        self.log().notify_flusher();
        self.dispatcher.dispatch_here();
        // Wake the threads that wait for the log to grow. `dispatch_here` has already executed the necessary memory
        // fence, and a second one would cost each send some nanoseconds.
        self.log().extended().notify_after_fence();
    }

    /// See [`LogStore::append_blocking_as`].
    pub fn append_blocking(
        &self,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) {
        self.log_store
            .append_blocking_as(Author::Producer, messages, outcomes);
    }

    /// See [`LogStore::wait_flushed`].
    pub fn wait_flushed(&self, end: PhysicalOffset, waiter: Box<dyn FlushWaiter>) {
        self.log_store.wait_flushed(end, waiter);
    }

    pub fn on_dispatch(&self, listener: Option<Arc<dyn DispatchListener>>) {
        self.dispatcher.set_listener(listener);
    }

    pub fn set_filter_bits(&self, bits: Option<Arc<dyn FilterBits>>) {
        self.dispatcher.set_filter_bits(bits);
    }

    /// Finds messages by key: see [`Reader::query`]. Waits a short time until the index has all messages that can be
    /// consumed now.
    pub fn query(
        &self,
        topic: &str,
        key: &str,
        max: usize,
        begin: i64,
        end: i64,
    ) -> Result<QueryResult, StoreError> {
        if let Some(indexer) = &self.indexer {
            indexer.wait_for(self.dispatcher.position(), INDEX_WAIT_TIMEOUT);
        }
        self.reader.query(topic, key, max, begin, end)
    }

    /// Whether the queues have messages that consumers must not see yet: see [`CommitLog::dispatch_limit`].
    #[must_use]
    pub fn hides_messages(&self) -> bool {
        self.dispatcher.position() > self.log().dispatch_limit()
    }

    /// Bytes of the log that are not in the queues yet.
    #[must_use]
    pub fn dispatch_behind_bytes(&self) -> i64 {
        (self.log().max_offset().get() - self.dispatcher.position().get()).max(0)
    }

    /// Deletes the queues of a topic, so that its offsets start at 0 again. Returns the number of deleted queues. Once
    /// the call has returned, not even a power cut brings the queues back.
    pub fn delete_topic(&self, topic: &str) -> Result<usize, StoreError> {
        self.delete_topics(&[topic])
    }

    /// Whether a topic was deleted after the record at this offset was stored.
    #[must_use]
    pub fn is_deleted(&self, topic: &str, at: PhysicalOffset) -> bool {
        let below = at.get() + 1;
        self.queues.is_deleted(topic, below)
    }

    /// Deletes a topic's messages below the log offset `below`, which is the end of the deletion's journal record.
    /// Later messages stay, so a slave or a replay at startup may call this late, and more than once.
    pub fn delete_topic_below(&self, topic: &str, below: PhysicalOffset) -> Result<(), StoreError> {
        let _one_at_a_time = self.deletion.lock();
        if below <= self.log().min_offset() || self.queues.is_deleted(topic, below.get()) {
            return Ok(());
        }
        // The topic may have been created again and have new messages, so its queue offsets cannot simply be reset
        // to 0. Recompute them with dispatch paused and appends blocked.
        let recompute =
            |offsets: &mut QueueOffsets| self.recompute_next_offsets(topic, below, offsets);
        let recompute_with_appends_blocked = || self.log_store.with_queue_offsets(recompute);
        let may_have_messages =
            self.dispatcher
                .skip_deleted_topic(topic, below, recompute_with_appends_blocked)?;
        if !may_have_messages {
            return Ok(());
        }
        // Flush the deletion's log record first. If a power cut lost that record after the queues were deleted, the
        // topic would exist without its messages.
        self.log_store.flush()?;
        self.queues.delete_below(topic, below.get())
    }

    /// Recomputes the next offsets of a topic from its messages at or after `below`. Returns whether the topic may have
    /// any messages at all, including in `STAGING_TOPICS`.
    fn recompute_next_offsets(
        &self,
        topic: &str,
        below: PhysicalOffset,
        offsets: &mut QueueOffsets,
    ) -> Result<bool, StoreError> {
        let queues = self.queues.of_topic(topic);
        let has_queues = |topic: &&str| !self.queues.of_topic(topic).is_empty();
        let mut may_have_messages = !queues.is_empty() || STAGING_TOPICS.iter().any(has_queues);
        // The recreated topic's next offsets come from its queues, and from the records that are not dispatched yet.
        let mut recreated_offsets = QueueOffsets::default();
        for queue in queues
            .iter()
            .filter(|queue| queue.physical_end() > below.get())
        {
            recreated_offsets.raise(topic, queue.queue_id(), queue.max_offset());
        }
        let (log, dispatched) = (self.log(), self.dispatcher.position());
        let mut undispatched =
            LogScanner::over(Arc::clone(log), dispatched.max(log.min_offset()).get());
        undispatched.each(log.max_offset().get(), |record| {
            may_have_messages |= STAGING_TOPICS.contains(&record.topic());
            if record.topic() == topic {
                may_have_messages = true;
                if record.physical_offset() >= below.get() {
                    recreated_offsets.advance_past(record);
                }
            }
            Ok(())
        })?;
        offsets.forget_topic(topic);
        for (_, queue_id, next) in recreated_offsets.iter() {
            offsets.raise(topic, queue_id, next);
        }
        Ok(may_have_messages)
    }

    fn delete_topics(&self, topics: &[&str]) -> Result<usize, StoreError> {
        let _one_at_a_time = self.deletion.lock();
        self.begin_deletion(topics)?;
        // The log offset at which a topic's queue offsets restart separates its deleted messages from its new ones.
        let reset_queue_offsets = |topic: &&str| self.log_store.forget_topic(topic);
        let below: Vec<_> = topics.iter().map(reset_queue_offsets).collect();
        // Flush before recording these log offsets. Otherwise a power cut could shorten the log, so that new messages
        // would lie below the offsets and count as deleted.
        self.log_store.flush()?;
        // Wait until the old messages are dispatched. Otherwise they would create the queues again.
        let last_deletion = below.iter().max().copied().unwrap_or(PhysicalOffset(0));
        self.dispatcher.wait_for(
            last_deletion.min(self.log().dispatch_limit()),
            CATCH_UP_TIMEOUT,
        );
        let below = below.iter().map(|offset| offset.get());
        let topics: Vec<_> = topics.iter().copied().zip(below).collect();
        self.queues.delete_topics(&topics)
    }

    /// Records on disk that the topics are being deleted. This must happen before their queue offsets restart at 0,
    /// because the log's only sign of the deletion is a new message with queue offset 0. If a power cut lost that
    /// message but kept the next one, recovery could not tell that the kept message belongs to a new topic.
    fn begin_deletion(&self, topics: &[&str]) -> Result<(), StoreError> {
        self.log_store.flush()?;
        let from = self.log().flushed_offset();
        // Wait for dispatch, so that every topic with messages has its queues.
        self.dispatcher
            .wait_for(from.min(self.log().dispatch_limit()), CATCH_UP_TIMEOUT);
        if !self.queues.begin_deletion(topics, from.get()) {
            return Ok(());
        }
        // Write the queue list, which records the deletion, together with a checkpoint. Recovery ignores the list
        // unless the checkpoint shows that the queues were flushed.
        let persisted = self.checkpointer.flush_all();
        persisted.inspect_err(|_| self.queues.cancel_deletion(topics))
    }

    /// Deletes the queues of all topics except those in `in_use` and those that the store itself needs. Returns the
    /// deleted topics.
    pub fn clean_unused_topics(
        &self,
        in_use: &HashSet<String>,
    ) -> Result<Vec<Box<str>>, StoreError> {
        let unused = self.unused_topics(|topic| in_use.contains(topic));
        if !unused.is_empty() {
            let topics: Vec<_> = unused.iter().map(AsRef::as_ref).collect();
            self.delete_topics(&topics)?;
        }
        Ok(unused)
    }

    /// Deletes the files of queues whose messages are all deleted from the log. The queues keep their next offsets.
    /// Only done at the command of an administrator. Returns the topic and queue id of each such queue.
    pub fn clean_expired_queues(&self) -> Result<Vec<(Box<str>, i32)>, StoreError> {
        let _one_at_a_time = self.deletion.lock();
        let log_min = self.log().min_offset().get();
        self.queues.prune_deletions(log_min);
        let mut expired = self.queues.all();
        expired.retain(|queue| {
            let next = self
                .log_store
                .next_queue_offset(queue.topic(), queue.queue_id());
            // All dispatched messages have expired, and no newer one waits for dispatch.
            queue.physical_end() <= log_min && next == QueueOffset(queue.max_offset())
        });
        // Write the queue list first: once the queues' files are gone, only that list has their next offsets.
        self.flush_queues()?;
        let mut deleted = Vec::new();
        for queue in expired {
            if queue.delete_expired_files(log_min)? {
                deleted.push((queue.topic().into(), queue.queue_id()));
            }
        }
        self.queues.write_queue_list()?;
        Ok(deleted)
    }

    pub(crate) fn pre_recovery(&self) -> &PreRecoveryState {
        &self.pre_recovery
    }

    /// Writes queues and index to disk, and then the checkpoint. A thread also does this regularly.
    pub fn flush_queues(&self) -> Result<(), StoreError> {
        self.checkpointer.flush_all()
    }

    /// Stops accepting messages, writes everything to disk and marks the stop as clean.
    ///
    /// # Errors
    /// If something could not be written. Then the next start recovers as after a crash.
    pub fn close(&self) -> Result<(), StoreError> {
        // An error is ignored, because `LogStore::close` stops the appends again.
        let _ = self.log_store.stop_appends();
        let flushed = self.log_store.flush();
        self.dispatcher
            .wait_for(self.log().dispatch_limit(), CATCH_UP_TIMEOUT);
        if let Some(indexer) = &self.indexer {
            indexer.wait_for(self.dispatcher.position(), CATCH_UP_TIMEOUT);
        }
        self.stop_threads();
        flushed?;
        self.checkpointer.flush_all()?;
        self.log_store.close()
    }

    fn stop_threads(&self) {
        self.dispatcher.stop();
        self.cleaner.stop();
        self.checkpointer.stop();
        if let Some(indexer) = &self.indexer {
            indexer.stop();
        }
        for thread in std::mem::take(&mut *self.threads.lock()) {
            self.log_store.join(thread);
        }
    }

    /// The topics that have queues, although neither the caller nor the store itself uses them.
    pub fn unused_topics(&self, is_in_use: impl Fn(&str) -> bool) -> Vec<Box<str>> {
        let mut topics = self.queues.topics();
        topics.retain(|topic| {
            !is_in_use(topic)
                && !KEPT_TOPICS.contains(&&**topic)
                && !topic.starts_with(LIGHT_QUEUE_PREFIX)
        });
        topics
    }

    /// For a simulated store without threads: runs the pending work of the background threads. With `checkpoint`, it also
    /// writes log, queues and index to the disk. Nothing is deleted: see [`Cleaner::round`].
    pub fn do_background_work(&self, checkpoint: bool) -> Result<(), StoreError> {
        self.log_store.run_inline();
        self.dispatcher.run_inline();
        if let Some(indexer) = &self.indexer {
            indexer.run_inline();
        }
        if checkpoint {
            self.log_store.flush()?;
            self.checkpointer.flush_all()?;
        }
        Ok(())
    }
}

/// Pads the queues that may have lost messages in damaged ranges of the log, so that new messages do not reuse their
/// queue offsets.
fn finish_queue_recovery(queues: &ConsumeQueues, log_store: &LogStore) -> Result<(), StoreError> {
    let damage_end = log_store
        .damage()
        .ranges()
        .last()
        .map_or(0, |range| range.to.get());
    let rebuilt_count = queues.finish_recovery(damage_end, log_store.log().max_offset().get())?;
    add(&log_store.log().counters.rebuilt_queues, rebuilt_count);
    log_store.with_queue_offsets(|offsets| {
        queues
            .next_offsets(&mut |topic, queue_id, next| offsets.raise(topic, queue_id, next.get()));
    });
    Ok(())
}

impl Drop for Store {
    fn drop(&mut self) {
        self.stop_threads();
    }
}
