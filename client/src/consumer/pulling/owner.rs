//! `run_queue` is the task that manages one assigned queue. It locks the queue, reads its offset, consumes it, drains
//! it, commits, and unlocks it. The next owner reads the offset only after it has the lock, and so does not get the
//! consumed messages again.
//!
//! Three cancellation tokens end the work step by step:
//!
//! 1. `slot.revoked`: a rebalance or a stop takes the queue away. This also cancels the next token.
//! 2. `queue.draining`: fetching ends, and messages in progress get the drain time to finish.
//! 3. `queue.cancelled`: handlers that still run are cancelled. If the lock is lost, this step follows at once, without
//!    a drain.
//!
//! A seek takes steps 2 and 3, keeps the lock, and reopens the queue at the new offset.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::commit::{commit, commit_periodically, finalize_commits};
use super::continuity::Continuity;
use super::fetch::{Fetcher, SharedFetchState};
use super::lease::{HANDOVER_TIME, Lease, LockHolder, LockState};
use super::locks::QueueLocks;
use super::offset_store::{CommitKind, OffsetStore};
use super::queue::{AssignedQueue, Phase};
use super::slot::QueueSlot;
use super::stall::report_stalls;
use super::start::{StartOffset, StartOffsets};
use super::{concurrent, ordered};
use crate::consumer::handler::{CANCEL_TIMEOUT, Handler};
use crate::consumer::membership::Membership;
use crate::error::Error;

const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The time that a loop gets between dropping its last message and the poll or commit that marks it as consumed.
const NEXT_POLL_TIME: Duration = Duration::from_millis(100);

/// What the tasks of all assigned queues share.
pub(super) struct QueueRunner {
    pub(super) membership: Arc<Membership>,
    /// `None` if the consumer is polled.
    pub(super) handler: Option<Arc<Handler>>,
    pub(super) store: OffsetStore,
    pub(super) start_offsets: StartOffsets,
    /// `None` if the consumer does not share queues with its group.
    pub(super) locks: Option<QueueLocks>,
    pub(super) fetch_state: Arc<SharedFetchState>,
    /// Cancelled to signal that the consumer has finished starting. Nothing is pulled before that.
    pub(super) started: CancellationToken,
    /// Notified when a queue was acquired or released.
    pub(super) changed: Notify,
    pub(super) stages: StageTrackers,
}

/// Each tracker counts the queues that have not completed its stage, so that the consumer can wait until none is left.
pub(super) struct StageTrackers {
    /// The first attempt to acquire the queue. The consumer's start waits briefly for this.
    pub(super) acquiring: TaskTracker,
    /// The drain. A stopping consumer waits for it before leaving the group.
    pub(super) draining: TaskTracker,
    /// The final commit and the unlock. A stopping consumer waits for these last of all.
    pub(super) handing_over: TaskTracker,
}

/// Keeps one queue counted in the `StageTrackers`. Setting a field to `None` completes that stage.
pub(super) struct StageTokens {
    acquiring: Option<TaskTrackerToken>,
    draining: Option<TaskTrackerToken>,
    handing_over: Option<TaskTrackerToken>,
}

impl StageTrackers {
    pub(super) fn new() -> Self {
        // `TaskTracker::wait` returns only if the tracker is closed. A closed tracker still counts new tokens.
        let closed = || {
            let tracker = TaskTracker::new();
            tracker.close();
            tracker
        };
        Self {
            acquiring: closed(),
            draining: closed(),
            handing_over: closed(),
        }
    }

    pub(super) fn begin(&self) -> StageTokens {
        StageTokens {
            acquiring: Some(self.acquiring.token()),
            draining: Some(self.draining.token()),
            handing_over: Some(self.handing_over.token()),
        }
    }
}

enum EndReason {
    Drained,
    LockLost,
}

impl QueueRunner {
    /// Returns when the slot is revoked or the lock is lost, and no handler runs any more.
    pub(super) async fn run_queue(&self, slot: &Arc<QueueSlot>, mut tokens: StageTokens) {
        let claim = self.locks.as_ref().map(|locks| locks.claim(&slot.queue));
        let lease = claim.as_ref().map(|claim| claim.lease.clone());
        let acquiring = Box::pin(self.acquire(slot, lease, &mut tokens));
        if let Some(queue) = slot.revoked.run_until_cancelled(acquiring).await {
            self.consume_and_commit(slot, queue, &mut tokens).await;
        }
        tokens.acquiring = None;
        tokens.draining = None;
        if let Some(claim) = claim {
            claim.release().await;
        }
    }

    async fn acquire(
        &self,
        slot: &QueueSlot,
        lease: Option<Lease>,
        tokens: &mut StageTokens,
    ) -> Arc<AssignedQueue> {
        let core = &self.membership.core;
        if let Some(lease) = &lease {
            self.wait_for_lock(slot, lease.clone(), tokens).await;
        }
        let start = loop {
            match self.start_offsets.resolve(&slot.queue).await {
                Ok(start) => break start,
                Err(error) => slot.indicator.report_failure(&error),
            }
            // The first attempt has failed, so the consumer's start need not wait for this queue any longer.
            tokens.acquiring = None;
            tokio::join!(
                core.refresh_route_after_error(&slot.queue.topic),
                sleep(RETRY_BACKOFF)
            );
        };
        let file_entry = match &self.store {
            OffsetStore::File(file) => file.read(&slot.queue),
            OffsetStore::Broker { .. } => None,
        };
        let continuity = match file_entry {
            Some(entry) => Continuity::since(entry.offset, entry.written_ms),
            None => Continuity::from_now(core, &slot.queue, start.offset()),
        };
        self.open(slot, start, continuity, lease)
    }

    /// An ordered consumer must not overlap with another owner, so it waits indefinitely. For an unordered consumer the
    /// lock only avoids duplicates, so it proceeds without the lock in two cases:
    ///
    /// - The broker grants no locks (as on a slave), and `HANDOVER_TIME` is over.
    /// - The broker does not say whether the holder is alive, and the holder has had time to drain and hand over.
    async fn wait_for_lock(&self, slot: &QueueSlot, mut lease: Lease, tokens: &mut StageTokens) {
        let Membership { core, settings, .. } = &*self.membership;
        let started = Instant::now();
        loop {
            let locked_error = || Error::QueueLocked {
                queue: (*slot.queue).clone(),
            };
            let (error, max_wait) = match lease.next_state().await {
                // If the lock was granted and is already lost again, `consume` notices that and ends at once.
                LockState::Held { .. } | LockState::Lost => return,
                LockState::Requested => continue,
                LockState::Refused(LockHolder::Member) => (locked_error(), Duration::MAX),
                LockState::Refused(LockHolder::Unknown) => (
                    locked_error(),
                    settings
                        .drain()
                        .max(RETRY_BACKOFF)
                        .saturating_add(HANDOVER_TIME),
                ),
                // Keep waiting: a master that does not answer would not return the start offset either.
                LockState::Unavailable(error @ Error::Call(_)) => (error, Duration::MAX),
                LockState::Unavailable(error) => (error, HANDOVER_TIME),
            };
            let is_held_by_other = matches!(error, Error::QueueLocked { .. });
            // During a handover it is normal that another member holds the lock.
            if !is_held_by_other || started.elapsed() >= HANDOVER_TIME {
                slot.indicator.report_failure(&error);
            }
            tokens.acquiring = None;
            if !self.membership.is_ordered(&slot.queue.topic) && started.elapsed() >= max_wait {
                return;
            }
            if !is_held_by_other {
                core.refresh_route_after_error(&slot.queue.topic).await;
            }
        }
    }

    fn open(
        &self,
        slot: &QueueSlot,
        start: StartOffset,
        continuity: Continuity,
        lease: Option<Lease>,
    ) -> Arc<AssignedQueue> {
        AssignedQueue::new(
            self.membership.clone(),
            slot.queue.clone(),
            start,
            continuity,
            lease,
            slot.revoked.child_token(),
        )
    }

    /// Consumes the queue until it has drained or its lock is lost, and then makes the final commit. Each seek starts
    /// another round of the loop, with a new `AssignedQueue`.
    async fn consume_and_commit(
        &self,
        slot: &Arc<QueueSlot>,
        mut queue: Arc<AssignedQueue>,
        tokens: &mut StageTokens,
    ) {
        let mut first_commit = CommitKind::Oneway;
        // The offset at which the queue was acquired. A seek clears it.
        let mut initial_offset = Some(queue.committable());
        let end = loop {
            // Store the start offset. If this fails, the periodic commits try again.
            _ = commit(&self.store, &queue, first_commit).await;
            slot.owned.send_replace(Some(queue.clone()));
            tokens.acquiring = None;
            self.changed.notify_one();
            let end = self.consume(slot, &queue).await;
            // `close` freezes the offset to commit.
            let (EndReason::Drained, Phase::SeekingTo(offset)) = (&end, queue.close()) else {
                break end;
            };
            finalize_commits(&queue, Ok(())).await;
            // Wait for handlers that block their threads, so that they do not overlap with the handlers that start at
            // the new offset.
            slot.revoked.run_until_cancelled(queue.tasks.wait()).await;
            let continuity = Continuity::from_now(&self.membership.core, &slot.queue, offset);
            let reopened = self.open(
                slot,
                StartOffset::Chosen(offset),
                continuity,
                queue.lease.clone(),
            );
            // If the slot was revoked during the wait above, old handlers may still run. Track them in the reopened
            // queue, so that the lock is not released before they end.
            reopened
                .tasks
                .spawn(async move { queue.tasks.wait().await });
            queue = reopened;
            // Wait for the broker to store the new offset before the application's `seek` returns.
            first_commit = CommitKind::Confirmed;
            initial_offset = None;
        };
        tokens.draining = None;
        let committed = match end {
            EndReason::Drained => commit(&self.store, &queue, CommitKind::Confirmed)
                .await
                .map(drop),
            EndReason::LockLost => Err(queue.not_owner_error()),
        };
        // If no consumed message or seek has moved the offset, a failed commit loses nothing, and is not reported.
        let is_untouched = initial_offset == Some(queue.committable());
        finalize_commits(&queue, if is_untouched { Ok(()) } else { committed }).await;
        slot.owned.send_replace(None);
        self.changed.notify_one();
        if !queue.tasks.is_empty() {
            tracing::warn!(
                queue = %slot.queue,
                "a handler blocks its thread and cannot be cancelled; the queue stays locked until it ends"
            );
            // Let a stop finish without waiting for that handler.
            tokens.handing_over = None;
            queue.tasks.wait().await;
        }
    }

    async fn consume(&self, slot: &Arc<QueueSlot>, queue: &Arc<AssignedQueue>) -> EndReason {
        let group = &self.membership.group;
        // Ordered handlers must end before the lock can expire. Concurrent ones run until the lock is known to be lost.
        let lock_lost = async {
            match &queue.lease {
                Some(lease) if queue.is_ordered => lease.wait_until_expired().await,
                Some(lease) => lease.wait_until_lost().await,
                None => std::future::pending().await,
            }
        };
        let drained = async {
            // Spawn the queue's tasks once the consumer has started, unless the drain begins first.
            if queue
                .draining
                .run_until_cancelled(self.started.cancelled())
                .await
                .is_some()
            {
                self.spawn_tasks(slot, queue);
            }
            queue.draining.cancelled().await;
            tokio::select! {
                biased;
                () = self.drain(queue) => {}
                () = self.drain_timeout(slot) => if queue.has_in_flight() {
                    let time = self.membership.settings.drain();
                    tracing::warn!(
                        queue = %slot.queue, group,
                        "messages are still being processed after the drain time of {time:?}; they are delivered again"
                    );
                }
            }
        };
        // Closing lets `tasks.wait()` return; tasks can still be added.
        queue.tasks.close();
        let is_polled = self.handler.is_none();
        let end = tokio::select! {
            biased;
            () = lock_lost => {
                tracing::warn!(queue = %slot.queue, group, "the lock of the queue is lost; its handlers are cancelled");
                EndReason::LockLost
            }
            () = drained => EndReason::Drained,
            () = report_stalls(queue, is_polled) => unreachable!("it never returns"),
            () = commit_periodically(&self.store, queue) => unreachable!("it never returns"),
        };
        queue.draining.cancel();
        queue.cancelled.cancel();
        _ = timeout(CANCEL_TIMEOUT, queue.tasks.wait()).await;
        end
    }

    fn spawn_tasks(&self, slot: &Arc<QueueSlot>, queue: &Arc<AssignedQueue>) {
        let is_polled = self.handler.is_none();
        let fetcher = Fetcher::new(
            self.fetch_state.clone(),
            slot.clone(),
            queue.clone(),
            is_polled,
        );
        queue.spawn_until_draining(fetcher.run());
        match self.handler.clone() {
            Some(handler) if queue.is_ordered => {
                queue.spawn(ordered::consume_in_order(queue.clone(), handler))
            }
            Some(handler) => {
                queue.spawn_until_draining(concurrent::dispatch(queue.clone(), handler))
            }
            None => {}
        }
    }

    async fn drain_timeout(&self, slot: &QueueSlot) {
        let Membership {
            settings, stopping, ..
        } = &*self.membership;
        // If a rebalance has revoked the queue and the application has set no drain time, running handlers first get
        // the full handler timeout. This extra wait ends as soon as the consumer stops.
        let lets_handlers_finish =
            settings.drain.is_none() && self.handler.is_some() && slot.revoked.is_cancelled();
        if lets_handlers_finish {
            // The drain time below is added to this wait, so that a handler that has timed out can still send its
            // message back for a retry.
            _ = timeout(settings.handler_timeout(), stopping.cancelled()).await;
        }
        sleep(settings.drain()).await;
    }

    /// Waits for the queue's tasks, which include its handlers, and until the application of a `PullConsumer` has
    /// finished its messages. A seek does not wait for those, because it discards them.
    async fn drain(&self, queue: &AssignedQueue) {
        queue.tasks.wait().await;
        if self.handler.is_some() {
            return;
        }
        let finished = async {
            while queue.phase() == Phase::Open && queue.has_in_flight() {
                queue.room_freed.notified().await;
            }
        };
        // A loop that was cancelled for the stop has dropped its messages, and will never finish them.
        let abandoned = async {
            self.membership.stopping.cancelled().await;
            queue.jobs.close();
            queue.jobs.wait().await;
            sleep(NEXT_POLL_TIME).await;
        };
        tokio::select! {
            () = finished => {}
            () = abandoned => {}
        }
    }
}
