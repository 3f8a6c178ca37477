//! The commit log of an open store, and its replication state. [`crate::Store`] adds queues, index and reading.
//!
//! Closing has these steps: the gate refuses appends, the spare is removed, the log is flushed, the threads end, the
//! checkpoint is written, the crash marker `abort` is removed, and the lock is released.

mod findings;
mod open;
pub mod truncation;
pub(crate) mod unfinished_restore;

use std::any::Any;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::append::message::{AppendMessage, AppendOutcome};
use crate::append::queue_offsets::QueueOffsets;
use crate::append::{Appended, Appender, Author, Notify, ReplicaAppended};
use crate::checkpoint::Checkpoint;
use crate::clock::StoreClock;
use crate::commit_log::CommitLog;
use crate::commit_log::preallocator::{Preallocator, RoomTicket};
use crate::config::{StoreConfig, StoreRole};
use crate::counters::Counters;
use crate::damage::DamageList;
use crate::epochs::{Beginning, Epoch, Epochs, EpochsContent};
use crate::error::{AppendError, Refusal, ReplicaError, StoreError};
use crate::flush::{FlushWaiter, Flusher};
use crate::gate::Gate;
use crate::io::Disk;
use crate::offset::{PhysicalOffset, QueueOffset};
use crate::recovery::last_run::LastRun;
use crate::recovery::{Derived, RecoveryProgress, RecoveryReport};

pub(crate) use open::lock;

/// The log of an open store. If it is dropped without [`LogStore::close`], the next start finds it as after a crash.
#[derive(Debug)]
pub struct LogStore {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    log: Arc<CommitLog>,
    appender: Appender,
    preallocator: Arc<Preallocator>,
    flusher: Arc<Flusher>,
    gate: Arc<Gate>,
    checkpoint: Arc<Checkpoint>,
    damage: Arc<DamageList>,
    epochs: Epochs,
    /// The content of the file `epochs` before this startup began a new epoch.
    pub(crate) epochs_before_start: Option<EpochsContent>,
    counters: Arc<Counters>,
    pub(crate) last_run: LastRun,
    report: RecoveryReport,
    next_file_timeout: Duration,
    preallocator_threads: Mutex<Vec<JoinHandle<()>>>,
    threads: Mutex<Vec<JoinHandle<()>>>,
    has_panicked: AtomicBool,
    folder_lock: Mutex<Option<Box<dyn Any + Send + Sync>>>,
}

impl LogStore {
    /// Recovers and opens the log. Also loads the queues and the index (`derived`), adds the records that they lack,
    /// and truncates them at the log's end.
    ///
    /// # Errors
    /// If the store is locked, the configuration does not fit the files, or recovery fails. In the first two cases
    /// nothing was changed.
    pub fn open(
        config: &StoreConfig,
        disk: Arc<dyn Disk>,
        clock: StoreClock,
        derived: &mut dyn Derived,
        mut progress: impl FnMut(RecoveryProgress),
    ) -> Result<Self, StoreError> {
        open::open(config, disk, clock, derived, &mut progress)
    }

    /// Appends messages in order and adds an outcome for each. Never waits for a disk. [`Appended::Waiting`] means that
    /// there is no room for the remaining messages, which get no outcome. Wait with [`LogStore::poll_room`] or
    /// [`LogStore::wait_room`], then append them again.
    pub fn append_as(
        &self,
        author: Author<'_>,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Appended {
        self.appender
            .append(author, messages, outcomes, Notify::Now)
    }

    /// Reserves this many bytes of the last log file for the journal ([`Author::Journal`]), in case the disk is too
    /// full for the next file.
    pub fn keep_room(&self, bytes: usize) {
        self.appender.set_journal_headroom(bytes);
    }

    /// Runs the pending work of preallocator and flusher on the caller's thread, for a simulated store without threads.
    pub(crate) fn run_inline(&self) {
        self.preallocator.run_inline();
        // Skip the flush during a simulated slow sync, because a real flusher would be blocked in that sync.
        if !self.log.syncs.is_running() {
            self.flusher.flush_if_needed();
        }
    }

    pub(crate) fn time_out_flush_waiters(&self) {
        self.flusher.abandon();
    }

    pub(crate) fn appender(&self) -> &Appender {
        &self.appender
    }

    /// Appends a producer's messages without notifying the threads that follow the log, because notifying may take a
    /// system call. The caller must call [`LogStore::tell_followers`] soon, even after an error. If the result is
    /// [`Appended::Waiting`], those threads were already notified of the messages that have outcomes.
    pub fn append_untold(
        &self,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Appended {
        self.appender
            .append(Author::Producer, messages, outcomes, Notify::ByCaller)
    }

    /// Notifies the threads that follow the log (dispatch, flush) after [`LogStore::append_untold`]. Costs almost
    /// nothing if they are awake.
    pub fn tell_followers(&self) {
        self.log.notify_appended();
    }

    /// As [`LogStore::append_as`], but waits on this thread while there is no room. After `next_file_timeout`, the
    /// remaining messages are refused.
    pub fn append_blocking_as(
        &self,
        author: Author<'_>,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) {
        let earlier_outcomes = outcomes.len();
        let mut deadline = None;
        loop {
            let done = outcomes.len() - earlier_outcomes;
            let remaining = messages.get(done..).unwrap_or_default();
            let Appended::Waiting(ticket) = self.append_as(author, remaining, outcomes) else {
                return;
            };
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + self.next_file_timeout);
            if !self.preallocator.wait(ticket, deadline) {
                let reason = format!("not ready within {} ms", self.next_file_timeout.as_millis());
                let refusal = Arc::new(Refusal {
                    path: self.root.clone(),
                    reason,
                    until_restart: false,
                });
                let done = outcomes.len() - earlier_outcomes;
                outcomes.extend(
                    (done..messages.len())
                        .map(|_| Err(AppendError::NoNextFile(Arc::clone(&refusal)))),
                );
                return;
            }
        }
    }

    /// Returns true if the preallocator may have made room since `ticket` was issued with [`Appended::Waiting`].
    /// Otherwise `waker` is woken when there may be room.
    pub fn poll_room(&self, ticket: RoomTicket, waker: &Waker) -> bool {
        self.preallocator.changed_since(ticket, waker)
    }

    /// Waits on this thread until there may be room. Returns false if `deadline` passes first.
    pub fn wait_room(&self, ticket: RoomTicket, deadline: Instant) -> bool {
        self.preallocator.wait(ticket, deadline)
    }

    /// Appends a part of a master's log at `at`, which must be the end of this log. The part may span several files. It
    /// must consist of whole records and end marks, and an end mark must come with the rest of its file. An empty log
    /// can start at the start of any file.
    ///
    /// Never waits for a disk. After [`Appended::Waiting`] the log ends before the first file without room: wait with
    /// [`LogStore::poll_room`] or [`LogStore::wait_room`], then append the rest.
    ///
    /// # Errors
    /// If the bytes are invalid or do not belong at `at`, in which case nothing is changed. Also if the store accepts
    /// no data at present or cannot create the next file, in which case the bytes for earlier files may already be
    /// appended.
    pub fn append_records(
        &self,
        at: PhysicalOffset,
        bytes: &[u8],
    ) -> Result<Appended, ReplicaError> {
        self.appender.append_records(at, bytes)
    }

    /// Appends bytes of a master's log at `at`: all of them or none. They may end anywhere in a record but must belong
    /// to one file. They are not parsed, so the next offsets of the affected queues are unknown until the next start.
    /// Prefer [`LogStore::append_records`].
    ///
    /// # Errors
    /// If the store accepts no messages any more, or cannot create the next file.
    pub fn append_replica(
        &self,
        at: PhysicalOffset,
        bytes: &[u8],
    ) -> Result<ReplicaAppended, AppendError> {
        self.appender.append_replica(at, bytes)
    }

    /// Calls `waiter` once: when the log below `end` is on disk, the flush has failed, or `syncFlushTimeout` is over.
    pub fn wait_flushed(&self, end: PhysicalOffset, waiter: Box<dyn FlushWaiter>) {
        self.flusher.wait_flushed(end, waiter);
    }

    /// Syncs everything that was appended, on this thread.
    ///
    /// # Errors
    /// If this sync or an earlier one failed. The store accepts no messages then.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.flusher.flush().map_err(StoreError::Refused)
    }

    pub(crate) fn free_log_bytes(&self) -> i64 {
        self.preallocator
            .space_limit()
            .saturating_sub(self.log.max_offset().get())
    }

    #[must_use]
    pub fn log(&self) -> &Arc<CommitLog> {
        &self.log
    }

    #[must_use]
    pub fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    /// Waits until an append in progress has finished, and returns the end of the log. No message can follow while the
    /// gate stays shut.
    #[must_use]
    pub fn settled_end(&self) -> PhysicalOffset {
        self.appender.quiesced_end()
    }

    #[must_use]
    pub fn checkpoint(&self) -> &Arc<Checkpoint> {
        &self.checkpoint
    }

    /// Damaged parts of the log, which must not be served.
    #[must_use]
    pub fn damage(&self) -> &Arc<DamageList> {
        &self.damage
    }

    /// The replication state of the store; `None` if it never took part in replication.
    #[must_use]
    pub fn epochs(&self) -> Option<EpochsContent> {
        self.epochs.content()
    }

    /// Changes the replication state of the store. It is on disk when the call returns.
    ///
    /// # Errors
    /// When it cannot be written; then nothing has changed.
    pub fn update_epochs(&self, change: impl FnOnce(&mut EpochsContent)) -> Result<(), StoreError> {
        if self.epochs.content().is_none() {
            // Write a checkpoint first. Without one, the next startup would assume that RocketMQ has used the store,
            // and ignore the epochs.
            self.checkpoint.write()?;
            // The store is replicated from now on, so readers wait for the repair of a damaged record instead of
            // skipping it.
            self.damage.let_readers_wait();
        }
        self.epochs.update(change)
    }

    /// Starts a new epoch at the end of the log, because this broker has become master. Must be called before the
    /// broker accepts messages. Opening a replicated master's store does this automatically.
    ///
    /// # Errors
    /// When the file `epochs` cannot be written; then nothing has changed.
    pub fn begin_epoch(&self, beginning: Beginning) -> Result<(), StoreError> {
        let log_bounds = (self.log.min_offset(), self.log.max_offset());
        self.update_epochs(|content| content.begin_next(beginning, log_bounds))
    }

    /// Records that an epoch with this number exists, so that this store never mistakes an older epoch for the newest.
    ///
    /// # Errors
    /// When the file `epochs` cannot be written.
    pub fn hear_of_epoch(&self, number: i64) -> Result<(), StoreError> {
        if self
            .epochs()
            .is_some_and(|content| content.newest_seen >= number)
        {
            return Ok(());
        }
        self.update_epochs(|content| content.newest_seen = content.newest_seen.max(number))
    }

    /// Returns the replication state that this store presents to other brokers. The first call creates the file
    /// `epochs`, and on a master also a first epoch that covers the whole log.
    ///
    /// # Errors
    /// When the file `epochs` cannot be written.
    pub fn take_part(&self, role: StoreRole) -> Result<EpochsContent, StoreError> {
        let lacks_epoch =
            |content: &EpochsContent| role == StoreRole::Master && content.epochs.is_empty();
        if let Some(content) = self.epochs().filter(|content| !lacks_epoch(content)) {
            return Ok(content);
        }
        let log_bounds = (self.log.min_offset(), self.log.max_offset());
        self.update_epochs(|content| {
            // Check again under the lock, because another caller may have been faster.
            if lacks_epoch(content) {
                content.begin_next(Beginning::Start, log_bounds);
            }
        })?;
        self.epochs().ok_or(StoreError::Closed)
    }

    /// Clears `EpochsContent::shown`, the offset from which a startup hides unconfirmed messages. Called once consumers
    /// may see everything in the queues.
    ///
    /// # Errors
    /// When the file `epochs` cannot be written.
    pub fn forget_shown(&self) -> Result<(), StoreError> {
        match self.epochs().and_then(|content| content.shown) {
            Some(_) => self.update_epochs(|content| content.shown = None),
            None => Ok(()),
        }
    }

    /// Sets `EpochsContent::intact` again, for example after a power cut has cleared it. A slave calls this once it has
    /// caught up, and a master once it serves again.
    ///
    /// # Errors
    /// When the file `epochs` cannot be written.
    pub fn note_intact(&self) -> Result<(), StoreError> {
        match self.epochs() {
            Some(content) if !content.intact => self.update_epochs(|content| content.intact = true),
            _ => Ok(()),
        }
    }

    /// Persists the epochs of the master that this log copies. Must be called before more of the master's log is
    /// appended. `epochs` is empty if the master has none.
    ///
    /// # Errors
    /// When the file `epochs` cannot be written.
    pub fn adopt_epochs(&self, newest_seen: i64, epochs: &[Epoch]) -> Result<(), StoreError> {
        let is_unchanged = match self.epochs() {
            Some(known) => known.epochs == epochs && known.newest_seen >= newest_seen,
            None => epochs.is_empty(),
        };
        if is_unchanged {
            return Ok(());
        }
        self.update_epochs(|content| content.adopt(newest_seen, epochs))
    }

    #[must_use]
    pub fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    /// What recovery found when the store was opened.
    #[must_use]
    pub fn report(&self) -> &RecoveryReport {
        &self.report
    }

    #[must_use]
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// See [`crate::Store::reconfigure`].
    pub fn reconfigure(&self, config: &StoreConfig) {
        self.appender.set_max_message_size(config.max_message_size);
        self.flusher.reconfigure(config);
    }

    /// Whether messages are acknowledged only after they are on disk (`flushDiskType=SYNC_FLUSH`).
    #[must_use]
    pub fn is_sync_flush(&self) -> bool {
        self.log.is_sync_flush()
    }

    /// How long the append lock has been held, ms; 0 while it is free.
    #[must_use]
    pub fn append_lock_held_ms(&self) -> i64 {
        self.appender.held_ms()
    }

    /// The offset of the next message of a queue; 0 for a new queue.
    #[must_use]
    pub fn next_queue_offset(&self, topic: &str, queue_id: i32) -> QueueOffset {
        QueueOffset(
            self.appender
                .with_queues(|queues| queues.get(topic, queue_id).unwrap_or(0)),
        )
    }

    /// Makes the next message of a queue get at least this offset.
    pub fn raise_next_queue_offset(&self, topic: &str, queue_id: i32, offset: QueueOffset) {
        self.with_queue_offsets(|queues| queues.raise(topic, queue_id, offset.get()));
    }

    /// Calls `visit` with topic, id and next offset of each queue that has messages. Nothing is appended meanwhile.
    pub fn each_queue(&self, mut visit: impl FnMut(&str, i32, i64)) {
        self.with_queue_offsets(|queues| {
            queues
                .iter()
                .for_each(|(topic, id, next)| visit(topic, id, next))
        });
    }

    pub(crate) fn with_queue_offsets<R>(&self, work: impl FnOnce(&mut QueueOffsets) -> R) -> R {
        self.appender.with_queues(work)
    }

    /// The number of queues of each topic that has messages in the log, including messages not yet dispatched to
    /// consume queues.
    #[must_use]
    pub fn queue_counts(&self) -> BTreeMap<String, i32> {
        let mut counts = BTreeMap::new();
        self.each_queue(|topic, queue_id, _| {
            let count: &mut i32 = counts.entry(topic.to_owned()).or_default();
            *count = (*count).max(queue_id.saturating_add(1));
        });
        counts
    }

    /// Restarts the offsets of a topic's queues at 0. Returns the current end of the log: messages from that log offset
    /// on have the new queue offsets.
    pub fn forget_topic(&self, topic: &str) -> PhysicalOffset {
        self.appender.with_queues(|queues| {
            queues.forget_topic(topic);
            self.log.max_offset()
        })
    }

    /// Resets a queue to 0 if its next offset is `next`, and returns the end of the log at that moment. Otherwise
    /// returns `None`.
    pub fn forget_queue(
        &self,
        topic: &str,
        queue_id: i32,
        next: QueueOffset,
    ) -> Option<PhysicalOffset> {
        self.appender.with_queues(|queues| {
            (queues.get(topic, queue_id).unwrap_or(0) == next.get()).then(|| {
                queues.forget_queue(topic, queue_id);
                self.log.max_offset()
            })
        })
    }

    /// Stops accepting messages, as the first step of closing. Messages stay readable. Removes the spare, so that on a
    /// full disk its space can be used for the remaining writes.
    ///
    /// # Errors
    /// When the spare cannot be removed. The call may be repeated.
    pub fn stop_appends(&self) -> Result<(), StoreError> {
        self.gate.close();
        self.appender.close();
        self.preallocator.stop();
        let threads = std::mem::take(&mut *self.preallocator_threads.lock());
        threads.into_iter().for_each(|thread| self.join(thread));
        self.preallocator.remove_spare()
    }

    /// Flushes the log, stops the threads and marks the stop as clean.
    ///
    /// # Errors
    /// If something could not be synced, or a thread has panicked. Then the `abort` file stays, and the next start
    /// recovers as after a crash.
    pub fn close(&self) -> Result<(), StoreError> {
        // Even after an error, stop the threads and answer the waiting senders before returning.
        let stopped = self.stop_appends();
        let flushed = self.flush();
        self.stop_threads();
        self.flusher.abandon();
        flushed?;
        self.checkpoint.write()?;
        stopped?;
        if self.has_panicked.load(Ordering::Acquire) {
            let cause = std::io::Error::other("a thread of the store panicked");
            return Err(StoreError::io(&self.root, "close", cause));
        }
        let abort = self.root.join("abort");
        self.disk
            .remove_file(&abort)
            .map_err(|error| StoreError::io(&abort, "remove", error))?;
        self.disk
            .sync_folder(&self.root)
            .map_err(|error| StoreError::io(&self.root, "sync", error))?;
        self.folder_lock.lock().take();
        Ok(())
    }

    fn stop_threads(&self) {
        self.preallocator.stop();
        self.flusher.stop();
        let preallocator = std::mem::take(&mut *self.preallocator_threads.lock());
        let others = std::mem::take(&mut *self.threads.lock());
        for thread in preallocator.into_iter().chain(others) {
            self.join(thread);
        }
    }

    /// If the thread panicked, the shutdown will not be marked as clean, because the thread's work may be half done.
    pub(crate) fn join(&self, thread: JoinHandle<()>) {
        if thread.join().is_err() {
            tracing::error!("a thread of the store panicked");
            self.has_panicked.store(true, Ordering::Release);
        }
    }
}

impl Drop for LogStore {
    fn drop(&mut self) {
        self.stop_threads();
        self.flusher.abandon();
    }
}
