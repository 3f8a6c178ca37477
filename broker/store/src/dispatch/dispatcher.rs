//! Adds an entry for each record of the commit log to its consume queue, which makes the message readable
//! (`DefaultMessageStore` of RocketMQ 4.9.8).
//!
//! The dispatch thread sleeps until the log has grown, and then dispatches a batch of records. If consumers are
//! waiting, it passes each message to the `DispatchListener`. A *sender's thread*, one that has just appended messages,
//! may dispatch a small batch itself ([`Dispatcher::dispatch_here`]). A single message then reaches a waiting consumer
//! without waking another thread.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering, fence};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};

use minimq_protocol::name::TIMER_TOPIC;

use super::tailer::{BatchEnd, LogTailer};
use crate::commit_log::CommitLog;
use crate::consume_queue::{ConsumeQueue, ConsumeQueues, Pushed, WhenFull};
use crate::counters::add;
use crate::damage::DamageList;
use crate::delay_level::{DelayLevels, SCHEDULE_TOPIC};
use crate::dispatch_record::DispatchRecord;
use crate::error::{Refusal, StoreError};
use crate::gate::Gate;
use crate::offset::{PhysicalOffset, QueueOffset};
use crate::signal::Signal;

const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The timeout of waits that a notification normally ends. It matters only if a notification is lost.
const MAX_WAIT: Duration = Duration::from_secs(3600);

/// A sender's thread dispatches at most this many new bytes of the log. If there are more, it leaves all of them to the
/// dispatch thread.
const MAX_INLINE_BYTES: i64 = 128 * 1024;
const MAX_INLINE_BATCHES: usize = 4;

/// A message that consumers can read from now on.
#[derive(Clone, Copy, Debug)]
pub struct Dispatched<'a> {
    pub topic: &'a str,
    pub queue_id: i32,
    /// The new maximum offset of the queue: the offset of this message plus one.
    pub new_max_offset: QueueOffset,
    /// The hash of the message's tag or, for a delayed or timed message, its due time.
    pub tags_code: i64,
    /// In ms since 1970.
    pub store_timestamp: i64,
    pub properties: &'a [u8],
}

/// Is notified of new messages, to answer long polls.
pub trait DispatchListener: Send + Sync {
    /// Whether any consumer is waiting. Called once per batch, after its entries are readable. A consumer that starts
    /// to wait just after this call is not notified, so it must recheck its queue's end after registering.
    fn is_waiting(&self) -> bool;

    /// Called once for a batch that has messages with a delay level, even if no consumer is waiting. The messages are
    /// then readable in their internal queue.
    fn delayed_messages(&self) {}

    /// As `delayed_messages`, for timed messages. The argument is the earliest of their due times.
    fn timed_messages(&self, _due_ms: i64) {}

    /// Called for each message that became readable. Runs on the dispatch thread or on a sender's thread, so it must be
    /// quick.
    fn dispatched(&self, message: &Dispatched<'_>);

    /// Called after all messages of a batch, so that the listener can answer the long polls that they matched.
    fn batch_end(&self) {}
}

/// Computes the stored bits of a message (`enableCalcFilterBitMap`).
pub trait FilterBits: Send + Sync {
    /// Appends the record's stored bits, if any, to `out`.
    fn bits_of(&self, record: &DispatchRecord<'_>, out: &mut Vec<u8>);
}

/// Shared by the dispatch thread and senders' threads.
pub struct Dispatcher {
    log: Arc<CommitLog>,
    queues: Arc<ConsumeQueues>,
    /// Closed while dispatch fails.
    gate: Arc<Gate>,
    listener: RwLock<Option<Arc<dyn DispatchListener>>>,
    filter_bits: RwLock<Option<Arc<dyn FilterBits>>>,
    position: AtomicI64,
    /// Store time of the last record below `position`.
    store_timestamp: AtomicI64,
    progress: Signal,
    stop: AtomicBool,
    /// A thread must hold this lock to dispatch and to change `position`.
    state: Mutex<DispatchState>,
    failure: Mutex<Option<Arc<Refusal>>>,
}

enum Progress {
    Made,
    /// The next record extends beyond the dispatch limit.
    RecordIncomplete {
        limit: PhysicalOffset,
    },
    Failed,
}

impl std::fmt::Debug for Dispatcher {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter
            .debug_struct("Dispatcher")
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}

impl Dispatcher {
    /// Starts at the end of the log, because recovery has already filled the queues up to there.
    pub(crate) fn new(
        log: Arc<CommitLog>,
        queues: Arc<ConsumeQueues>,
        damage: Arc<DamageList>,
        delay_levels: Arc<DelayLevels>,
        gate: Arc<Gate>,
    ) -> Self {
        let end = log.max_offset().get();
        let tailer = LogTailer::new(
            Arc::clone(&log),
            Arc::clone(&damage),
            Arc::clone(&delay_levels),
            end,
        );
        Self {
            position: AtomicI64::new(end),
            state: Mutex::new(DispatchState {
                tailer,
                recent: RecentQueues::default(),
                bits: Vec::new(),
                deleted: Vec::new(),
            }),
            store_timestamp: AtomicI64::new(log.last_store_timestamp()),
            log,
            queues,
            gate,
            listener: RwLock::default(),
            filter_bits: RwLock::default(),
            progress: Signal::default(),
            stop: AtomicBool::new(false),
            failure: Mutex::default(),
        }
    }

    pub fn set_listener(&self, listener: Option<Arc<dyn DispatchListener>>) {
        *self.listener.write() = listener;
    }

    pub fn set_filter_bits(&self, bits: Option<Arc<dyn FilterBits>>) {
        *self.filter_bits.write() = bits;
    }

    /// Records below this offset are in their queues.
    #[must_use]
    pub fn position(&self) -> PhysicalOffset {
        PhysicalOffset(self.position.load(Ordering::Acquire))
    }

    /// Store time of the last record that is in its queue, ms.
    #[must_use]
    pub fn store_timestamp(&self) -> i64 {
        self.store_timestamp.load(Ordering::Acquire)
    }

    /// Notified whenever [`Dispatcher::position`] has increased.
    #[must_use]
    pub fn progress(&self) -> &Signal {
        &self.progress
    }

    /// Why dispatch is failing, or `None` if it works. Dispatch is retried automatically.
    #[must_use]
    pub fn trouble(&self) -> Option<Arc<Refusal>> {
        self.failure.lock().clone()
    }

    /// Waits until everything below `end` is in the queues. Returns false if that takes longer than `timeout`.
    pub fn wait_for(&self, end: PhysicalOffset, timeout: Duration) -> bool {
        if self.log.disk.is_without_threads() {
            self.run_inline();
            return self.position() >= end;
        }
        self.progress
            .wait(timeout, || self.position() >= end || self.is_stopped())
            && self.position() >= end
    }

    /// Makes dispatch skip the messages of a deleted `topic` below the log offset `below`, because they would recreate
    /// its queues. Runs `work` with dispatch paused.
    pub(crate) fn skip_deleted_topic<R>(
        &self,
        topic: &str,
        below: PhysicalOffset,
        work: impl FnOnce() -> R,
    ) -> R {
        let mut state = self.state.lock();
        state.deleted.push((topic.into(), below));
        work()
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// Ends the thread after its present batch.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
        self.log.grown().notify();
        self.progress.notify();
        // Waits for a sender's thread that is dispatching.
        drop(self.state.lock());
    }

    /// Dispatches newly appended records on the caller's thread, if they are few. Otherwise, or after an error, wakes
    /// the dispatch thread. Never waits for another thread that is dispatching, but leaves the records to it.
    pub fn dispatch_here(&self) {
        for _ in 0..MAX_INLINE_BATCHES {
            // If `try_lock` fails, this thread leaves its records to the lock's holder, which checks the log again
            // after unlocking. Without this fence and the one below, this thread could still see the lock held while
            // the holder still sees the old end of the log. Then neither would dispatch the records.
            fence(Ordering::SeqCst);
            let Some(mut state) = self.state.try_lock() else {
                return;
            };
            let position = self.position.load(Ordering::Relaxed);
            let limit = self.log.dispatch_limit().get();
            if limit <= position || self.is_stopped() {
                return;
            }
            if limit - position > MAX_INLINE_BYTES {
                break;
            }
            match self.dispatch_batch(&mut state, position, limit) {
                Ok(BatchEnd::Until(end)) if end > position => {}
                Ok(_) | Err(_) => break,
            }
            drop(state);
            fence(Ordering::SeqCst);
            if !self.is_behind() {
                return;
            }
        }
        self.log.grown().notify();
    }

    /// Runs the dispatch thread's pending work on the caller's thread, for a simulated store without threads.
    pub(crate) fn run_inline(&self) {
        while self.is_behind() && !self.is_stopped() && matches!(self.next_batch(), Progress::Made)
        {
        }
    }

    /// Dispatches the next batch, and sets or clears the dispatch failure.
    fn next_batch(&self) -> Progress {
        let (position, limit, batch) = {
            let mut state = self.state.lock();
            let position = self.position.load(Ordering::Relaxed);
            let limit = self.log.dispatch_limit();
            if limit.get() <= position {
                // Clear any failure, because a sender's thread may have dispatched the batch that failed here.
                self.set_failure(None);
                return Progress::Made;
            }
            let batch = self.dispatch_batch(&mut state, position, limit.get());
            (position, limit, batch)
        };
        let reason = match batch {
            Ok(BatchEnd::Until(end)) if end > position => {
                self.set_failure(None);
                return Progress::Made;
            }
            Ok(BatchEnd::Until(_)) => return Progress::RecordIncomplete { limit },
            Ok(BatchEnd::Stuck { at, reason }) => {
                format!("no record at offset {at} of the commit log: {reason}")
            }
            Err(error) => error.to_string(),
        };
        self.set_failure(Some(reason));
        Progress::Failed
    }

    fn is_behind(&self) -> bool {
        self.log.dispatch_limit().get() > self.position.load(Ordering::Relaxed)
    }

    pub(crate) fn run(&self) {
        loop {
            // After a failure, retry without waiting for the log to grow.
            if self.trouble().is_none() {
                self.log
                    .grown()
                    .wait(MAX_WAIT, || self.is_behind() || self.is_stopped());
            }
            if self.is_stopped() {
                return;
            }
            match self.next_batch() {
                Progress::Made => {}
                Progress::RecordIncomplete { limit } => {
                    let grown = || self.log.dispatch_limit() > limit || self.is_stopped();
                    self.log.grown().wait(MAX_WAIT, grown);
                }
                Progress::Failed => self.back_off(),
            }
        }
    }

    fn back_off(&self) {
        self.log.grown().wait(RETRY_BACKOFF, || self.is_stopped());
    }

    /// While dispatch fails, the store refuses new messages, because no consumer could read them.
    fn set_failure(&self, reason: Option<String>) {
        let mut failure = self.failure.lock();
        if failure.as_ref().map(|refusal| &refusal.reason) == reason.as_ref() {
            return;
        }
        *failure = reason.map(|reason| {
            tracing::error!(reason, "messages cannot be dispatched; retrying");
            let path = self.queues.folder().to_path_buf();
            Arc::new(Refusal {
                path,
                reason,
                until_restart: false,
            })
        });
        if failure.is_none() {
            tracing::info!("messages are dispatched again");
        }
        self.gate.set_dispatch_trouble(failure.clone());
    }

    /// After an error the same batch is repeated, which is safe because queues ignore entries that they already have.
    fn dispatch_batch(
        &self,
        state: &mut DispatchState,
        from: i64,
        limit: i64,
    ) -> Result<BatchEnd, StoreError> {
        let started = Instant::now();
        let (mut timestamp, mut messages, mut has_delayed) = (0, 0, false);
        let mut first_due_ms = i64::MAX;
        let filter_bits = self.filter_bits.read().clone();
        let DispatchState {
            tailer,
            recent,
            bits,
            deleted,
        } = state;
        deleted.retain(|(_, below)| below.get() > from);
        let batch = tailer.read_batch(from, limit, |record| {
            timestamp = record.store_timestamp;
            let is_deleted = |(topic, below): &(Box<str>, PhysicalOffset)| {
                record.physical_offset < *below && record.topic == &**topic
            };
            if !record.is_consumable() || deleted.iter().any(is_deleted) {
                return Ok(());
            }
            messages += 1;
            has_delayed |= record.topic == SCHEDULE_TOPIC;
            if record.topic == TIMER_TOPIC {
                first_due_ms = first_due_ms.min(record.tags_code);
            }
            bits.clear();
            if let Some(filter_bits) = &filter_bits {
                filter_bits.bits_of(record, bits);
            }
            // Only recovery may empty a queue. No record ends at offset 0, so no queue is emptied here.
            let restart_below = |_topic: &str| 0;
            add_to_queue(
                &self.queues,
                recent,
                record,
                bits,
                WhenFull::Fail,
                restart_below,
            )
        });
        if let Ok(BatchEnd::Until(to) | BatchEnd::Stuck { at: to, .. }) = batch {
            self.advance(from, to, timestamp, messages);
            if messages > 0 {
                self.notify_listener(tailer, from..to, has_delayed, first_due_ms);
            }
            // Wake the indexer only after calling the listener, so that consumers are served first.
            self.progress.notify();
        }
        add(&self.log.counters.dispatch_batches, 1);
        let nanos = u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        add(&self.log.counters.dispatch_nanos, nanos);
        batch
    }

    /// `timestamp` is the store time of the batch's last record, or 0 if it had none.
    fn advance(&self, from: i64, to: i64, timestamp: i64, messages: u64) {
        debug_assert!(from <= to, "the dispatcher only moves forward");
        self.log.assert_order(Some(PhysicalOffset(to)));
        if timestamp != 0 {
            self.store_timestamp.store(timestamp, Ordering::Release);
        }
        add(&self.log.counters.dispatched_messages, messages);
        self.position.store(to, Ordering::Release);
    }

    /// Reads the messages in a log range again and passes them to the listener, if a consumer waits. `first_due_ms` is
    /// the earliest due time of the timed messages among them, or `i64::MAX` if there are none.
    fn notify_listener(
        &self,
        tailer: &mut LogTailer,
        range: std::ops::Range<i64>,
        has_delayed: bool,
        first_due_ms: i64,
    ) {
        let Some(listener) = self.listener.read().clone() else {
            return;
        };
        if has_delayed {
            listener.delayed_messages();
        }
        if first_due_ms < i64::MAX {
            listener.timed_messages(first_due_ms);
        }
        if !listener.is_waiting() {
            return;
        }
        // `dispatch_batch` has just validated these records.
        tailer.set_already_checked(true);
        let result = tailer.read_batch(range.start, range.end, |record| {
            if record.is_consumable() && !record.damaged {
                listener.dispatched(&Dispatched {
                    topic: record.topic,
                    queue_id: record.queue_id,
                    new_max_offset: record.queue_offset.plus(1),
                    tags_code: record.tags_code,
                    store_timestamp: record.store_timestamp,
                    properties: record.properties,
                });
            }
            Ok(())
        });
        tailer.set_already_checked(false);
        if let Err(error) = result {
            tracing::warn!(
                %error,
                "held pulls were not notified of new messages; they are answered when their time limit is over"
            );
        }
        listener.batch_end();
    }
}

struct DispatchState {
    tailer: LogTailer,
    recent: RecentQueues,
    /// A reusable buffer for the stored bits of one record.
    bits: Vec<u8>,
    /// Deleted topics whose last messages are not dispatched yet, with the offset of the deletion.
    deleted: Vec<(Box<str>, PhysicalOffset)>,
}

/// Adds the entry of a record to its consume queue.
///
/// A recreated topic counts its queue offsets from 0 again, so recovery may find the record's offset taken by a message
/// of the old topic. If all of the queue's records end at or before the log offset `restart_below(topic)`, the queue is
/// emptied and starts again with this record. Otherwise the record gets no entry.
pub(super) fn add_to_queue(
    queues: &ConsumeQueues,
    recent: &mut RecentQueues,
    record: &DispatchRecord<'_>,
    bits: &[u8],
    when_full: WhenFull,
    restart_below: impl Fn(&str) -> i64,
) -> Result<(), StoreError> {
    loop {
        let queue = recent.find(queues, record.topic, record.queue_id);
        match queue.push_with(record, bits, when_full)? {
            Pushed::Added | Pushed::Present => {}
            Pushed::NumberTaken => {
                if queue.reset_if_ends_by(restart_below(record.topic))? {
                    continue;
                }
            }
            Pushed::Refused => tracing::error!(
                topic = record.topic,
                queue = record.queue_id,
                number = record.queue_offset.get(),
                at = record.physical_offset.get(),
                "a record whose number in its queue cannot be right: it gets no entry"
            ),
            Pushed::Deleted => {
                // The files of the queue are deleted, but the table of queues may still have it.
                queues.remove_queue(&Arc::clone(queue));
                recent.clear();
                continue;
            }
        }
        return Ok(());
    }
}

/// Caches the queues of the last records, because the next record often belongs to one of them. Faster than the table
/// of queues.
#[derive(Debug, Default)]
pub(super) struct RecentQueues {
    slots: Vec<Option<Arc<ConsumeQueue>>>,
}

impl RecentQueues {
    /// Each queue has only one possible slot, so spare slots are needed to keep collisions rare. This many slots, of 8
    /// bytes each, suffice for about ten thousand busy queues.
    const SLOTS: usize = 32 * 1024;

    /// Creates the queue if necessary.
    fn find(&mut self, queues: &ConsumeQueues, topic: &str, queue_id: i32) -> &Arc<ConsumeQueue> {
        self.slots.resize(Self::SLOTS, None);
        // A cheap hash of the name's length and last four bytes, since topic names differ mostly at their ends.
        let suffix_hash = topic
            .bytes()
            .rev()
            .take(4)
            .fold(topic.len(), |sum, byte| sum * 31 + usize::from(byte));
        let slot = &mut self.slots[(suffix_hash * 31 + queue_id as usize) % Self::SLOTS];
        let cached = slot
            .take()
            .filter(|q| q.queue_id() == queue_id && q.topic() == topic);
        slot.insert(cached.unwrap_or_else(|| queues.get_or_create(topic, queue_id)))
    }

    fn clear(&mut self) {
        self.slots.clear();
    }
}
