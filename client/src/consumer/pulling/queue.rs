//! `AssignedQueue`: the state of a queue while this consumer owns it, chiefly the buffer of messages between pull and
//! commit.
//!
//! Pulled messages enter the buffer with `put`, and go to the application with `take`. They stay in the buffer until
//! `finish` marks them as consumed, or are offered again after `put_back`. The offset to commit (`committable`) never
//! passes an unfinished message.
//!
//! After the queue has drained, its task (`run_queue`) calls `close`. A seek takes the same path: `request_seek` starts
//! the drain, `close` returns the requested offset, and the task creates a new `AssignedQueue` at that offset.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use minimq_protocol::body::{MessageQueue, ProcessQueueInfo};
use minimq_protocol::message::MessageView;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::continuity::Continuity;
use super::lease::Lease;
use super::start::StartOffset;
use crate::consumer::budget::MemoryCharge;
use crate::consumer::membership::Membership;
use crate::consumer::process_queue::ProcessQueue;
use crate::consumer::status::ConsumerEvent;
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;
use crate::system::clock::now_ms;

/// Passed as `min_offset`, this makes `correct_offset` seek in either direction.
const NOTHING_DELETED: i64 = 0;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Open,
    /// A seek to this offset is pending. The messages pulled so far are discarded.
    SeekingTo(i64),
    /// The consumer has given up the queue, and the offset to commit can no longer advance. A message that is finished
    /// now will be redelivered. The first such message is reported to the application as a lost commit.
    Closed {
        has_reported_loss: bool,
    },
}

struct State {
    phase: Phase,
    messages: ProcessQueue<Delivery>,
    charge: MemoryCharge,
}

pub(super) struct LastCommit {
    pub(super) offset: Option<i64>,
    pub(super) at: Instant,
    /// Whether the offset is known to be stored. A one-way commit may have been lost.
    pub(super) is_confirmed: bool,
    /// The queue is handed over, so no commit may follow.
    pub(super) is_final: bool,
}

pub(in crate::consumer) struct AssignedQueue {
    pub(super) membership: Arc<Membership>,
    pub(in crate::consumer) queue: Arc<MessageQueue>,
    /// `None` if the consumer does not share queues with its group.
    pub(super) lease: Option<Lease>,
    pub(super) is_ordered: bool,
    /// Detects that the broker's queue has diverged from what this consumer has read.
    pub(super) continuity: Continuity,
    state: Mutex<State>,
    /// Locked during a commit, so that an older offset never follows a newer one.
    pub(super) last_commit: tokio::sync::Mutex<LastCommit>,
    is_group_paused: AtomicBool,
    messages_arrived: Notify,
    /// Notified when there may be room for a pull, or a drain may be complete.
    pub(super) room_freed: Notify,
    /// Cancelled when the drain begins.
    pub(super) draining: CancellationToken,
    /// Cancels all tasks of the queue, including running handlers.
    pub(super) cancelled: CancellationToken,
    pub(super) tasks: TaskTracker,
    /// Has a `Job` for the polled messages that the application holds and has not finished.
    pub(super) jobs: TaskTracker,
    pub(super) last_pull_ms: AtomicI64,
    pub(super) last_consume_ms: AtomicI64,
}

impl AssignedQueue {
    pub(super) fn new(
        membership: Arc<Membership>,
        queue: Arc<MessageQueue>,
        start: StartOffset,
        continuity: Continuity,
        lease: Option<Lease>,
        draining: CancellationToken,
    ) -> Arc<Self> {
        let is_stored = matches!(start, StartOffset::Stored(_));
        let last_commit = LastCommit {
            offset: is_stored.then_some(start.offset()),
            at: Instant::now(),
            is_confirmed: is_stored,
            is_final: false,
        };
        let state = State {
            phase: Phase::Open,
            messages: ProcessQueue::new(start.offset()),
            charge: membership.budget.charge(0),
        };
        Arc::new(Self {
            is_ordered: membership.is_ordered(&queue.topic),
            membership,
            queue,
            lease,
            continuity,
            state: Mutex::new(state),
            last_commit: tokio::sync::Mutex::new(last_commit),
            is_group_paused: AtomicBool::new(false),
            messages_arrived: Notify::new(),
            room_freed: Notify::new(),
            draining,
            cancelled: CancellationToken::new(),
            tasks: TaskTracker::new(),
            jobs: TaskTracker::new(),
            last_pull_ms: AtomicI64::new(now_ms()),
            last_consume_ms: AtomicI64::new(now_ms()),
        })
    }

    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks
            .spawn(self.cancelled.clone().run_until_cancelled_owned(task));
    }

    pub(super) fn spawn_until_draining(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks
            .spawn(self.draining.clone().run_until_cancelled_owned(task));
    }

    pub(super) fn phase(&self) -> Phase {
        self.state.lock().phase
    }

    pub(in crate::consumer) fn with_buffer<T>(
        &self,
        read: impl FnOnce(&ProcessQueue<Delivery>) -> T,
    ) -> T {
        read(&self.state.lock().messages)
    }

    pub(in crate::consumer) fn committable(&self) -> i64 {
        self.with_buffer(ProcessQueue::committable_offset)
    }

    /// Whether the application has messages that it has not finished.
    pub(super) fn has_in_flight(&self) -> bool {
        self.with_buffer(|messages| messages.len() > messages.waiting_count())
    }

    /// Adds pulled messages to the buffer. The next pull starts at offset `next`.
    pub(super) fn put(&self, messages: Vec<Delivery>, next: i64) {
        let state = &mut *self.state.lock();
        if state.phase != Phase::Open {
            return;
        }
        if let Some(last) = messages.last() {
            self.continuity
                .record_pulled(last.queue_offset(), last.stored_ms());
            self.messages_arrived.notify_one();
        }
        self.continuity.advance_to(next);
        let entries = messages
            .into_iter()
            .map(|message| (message.queue_offset(), message.body().len(), message));
        state.messages.put(entries, next);
        state.charge.resize(state.messages.bytes());
    }

    pub(super) fn is_group_paused(&self) -> bool {
        self.is_group_paused.load(Ordering::Relaxed)
    }

    pub(super) fn set_group_paused(&self, is_paused: bool) {
        self.is_group_paused.store(is_paused, Ordering::Relaxed);
        self.messages_arrived.notify_one();
    }

    pub(super) fn may_deliver(&self) -> bool {
        !self.draining.is_cancelled() && !self.is_group_paused()
    }

    pub(super) async fn wait_for_messages(&self) {
        while self.with_buffer(ProcessQueue::waiting_count) == 0 || self.is_group_paused() {
            self.messages_arrived.notified().await;
        }
    }

    pub(super) fn take(&self, max: usize) -> Vec<Delivery> {
        let mut state = self.state.lock();
        // Checked under the lock, so that the drain sees every message that was handed out.
        if state.messages.waiting_count() == 0 || !self.may_deliver() {
            return Vec::new();
        }
        state
            .messages
            .take(max)
            .into_iter()
            .map(|(_, message)| message)
            .collect()
    }

    pub(super) fn put_back(&self, messages: Vec<Delivery>) {
        let messages = messages
            .into_iter()
            .map(|message| (message.queue_offset(), message));
        self.state.lock().messages.put_back(messages.collect());
        self.messages_arrived.notify_one();
        self.room_freed.notify_one();
    }

    pub(in crate::consumer) fn finish(&self, offsets: impl IntoIterator<Item = i64>) {
        let state = &mut *self.state.lock();
        match &mut state.phase {
            Phase::Open => {
                offsets
                    .into_iter()
                    .for_each(|offset| state.messages.finish(offset));
                state.charge.resize(state.messages.bytes());
                let has_none_in_flight = state.messages.len() == state.messages.waiting_count();
                // Wake the fetch loop if there is room, or the drain if it has nothing left to wait for.
                if !state.messages.is_full(&self.membership.settings.limits)
                    || has_none_in_flight && self.draining.is_cancelled()
                {
                    self.room_freed.notify_one();
                }
            }
            Phase::Closed { has_reported_loss } if !*has_reported_loss => {
                if let Some(last) = offsets.into_iter().max() {
                    *has_reported_loss = true;
                    self.membership.health.report_lost_commit(
                        &self.queue,
                        last + 1,
                        self.not_owner_error(),
                    );
                }
            }
            Phase::Closed { .. } | Phase::SeekingTo(_) => {}
        }
    }

    pub(super) fn not_owner_error(&self) -> Error {
        Error::NotOwner {
            queue: (*self.queue).clone(),
        }
    }

    /// Starts the drain that precedes a seek. Returns false if the queue is closed or already seeking.
    pub(super) fn request_seek(&self, offset: i64) -> bool {
        let mut state = self.state.lock();
        let is_open = state.phase == Phase::Open;
        if is_open {
            state.phase = Phase::SeekingTo(offset);
            self.draining.cancel();
        }
        is_open
    }

    /// Continues at offset `to`, because the broker's queue has changed. `min_offset` is the offset of the broker's
    /// oldest message.
    ///
    /// - A move forwards over messages that the broker has deleted changes only the next pull offset. The buffer is
    ///   kept.
    /// - Any other move is a seek, which discards the buffer. If a move backwards would skip an unfinished message,
    ///   the seek goes to the first such message instead.
    ///
    /// No seek is made if the queue is closed or already seeking.
    pub(super) fn correct_offset(&self, to: i64, min_offset: i64) {
        let Membership { group, health, .. } = &*self.membership;
        let from = self.with_buffer(ProcessQueue::next_offset);
        if to > from && to <= min_offset {
            self.put(Vec::new(), to);
        } else {
            let seek_offset = if to > from {
                to
            } else {
                to.min(self.committable())
            };
            if !self.request_seek(seek_offset) {
                return;
            }
        }
        tracing::warn!(
            queue = %self.queue, group, from, to,
            "the broker's queue has changed; consumption continues at another offset"
        );
        health.emit(ConsumerEvent::OffsetMoved {
            queue: (*self.queue).clone(),
            from,
            to,
        });
    }

    /// Checks that the master has not lost pulled messages and reused their offsets, as it may after a failover. If it
    /// has, rewinds so that the new messages are read, and returns false.
    pub(super) async fn verify_continuity(&self, master: &str) -> Result<bool> {
        let Membership { core, group, .. } = &*self.membership;
        let divergence_offset = self
            .continuity
            .check(core, group, &self.queue, master)
            .await?;
        Ok(divergence_offset
            .inspect(|offset| self.correct_offset(*offset, NOTHING_DELETED))
            .is_none())
    }

    /// As `verify_continuity`, judging by the first message of a pull's answer.
    pub(super) fn verify_answer(&self, first: &MessageView) -> bool {
        let offset = first.queue_offset();
        let has_diverged = self
            .continuity
            .is_broken_by(offset, first.store_timestamp());
        if has_diverged {
            self.correct_offset(offset, NOTHING_DELETED);
        }
        !has_diverged
    }

    /// Freezes the committable offset, and frees the messages. Returns the final phase.
    pub(super) fn close(&self) -> Phase {
        let mut state = self.state.lock();
        if state.phase == Phase::Open {
            state.phase = Phase::Closed {
                has_reported_loss: false,
            };
        }
        state.messages = ProcessQueue::new(state.messages.committable_offset());
        state.charge.resize(0);
        state.phase
    }

    /// The queue's state for admin tools. RocketMQ's `transaction_*` fields describe the messages being consumed.
    pub(in crate::consumer) fn info(&self) -> ProcessQueueInfo {
        let messages = &self.state.lock().messages;
        let (first, last) = messages.bounds().unwrap_or((0, 0));
        let count = |value: usize| i32::try_from(value).unwrap_or(i32::MAX);
        let lock_age = self.lease.as_ref().and_then(Lease::age);
        ProcessQueueInfo {
            cached_msg_count: count(messages.len()),
            cached_msg_max_offset: last,
            cached_msg_min_offset: first,
            cached_msg_size_in_mib: count(messages.bytes() >> 20),
            commit_offset: messages.committable_offset(),
            dropped: self.draining.is_cancelled(),
            last_consume_timestamp: self.last_consume_ms.load(Ordering::Relaxed),
            last_lock_timestamp: now_ms() - lock_age.unwrap_or_default().as_millis() as i64,
            last_pull_timestamp: self.last_pull_ms.load(Ordering::Relaxed),
            locked: self.lease.as_ref().is_none_or(Lease::is_owner),
            transaction_msg_count: count(messages.len() - messages.waiting_count()),
            transaction_msg_max_offset: 0,
            transaction_msg_min_offset: 0,
            try_unlock_times: 0,
        }
    }
}
