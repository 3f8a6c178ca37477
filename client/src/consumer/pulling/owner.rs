//! The life of a queue in this consumer: lock it, read its offset, consume it, drain it, commit, unlock it. A rebalance and a stop
//! end it in the same way.
//!
//! The next owner reads the offset only when it has the lock, so it gets no consumed message again.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::commit::{commit, end_commits, keep_committed};
use super::continuity::Continuity;
use super::fetch::{Fetcher, Fetching};
use super::lease::{HANDOVER, Holder, Lease, LockState};
use super::locks::Locks;
use super::offset_store::{CommitKind, OffsetStore};
use super::queue::{AssignedQueue, Phase};
use super::slot::Slot;
use super::stall::report_stalls;
use super::start::{Start, Starts};
use super::{concurrent, ordered};
use crate::consumer::handler::{CANCEL_TIMEOUT, Handler};
use crate::consumer::membership::Membership;
use crate::error::Error;

/// When to ask again for an offset.
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// What the tasks of all queues share.
pub(super) struct Owner {
    pub(super) membership: Arc<Membership>,
    /// `None` if the application polls.
    pub(super) handler: Option<Arc<Handler>>,
    pub(super) store: OffsetStore,
    pub(super) starts: Starts,
    /// `None` if the consumer does not share queues with its group.
    pub(super) locks: Option<Locks>,
    pub(super) fetching: Arc<Fetching>,
    /// Cancelled when the application gets its handle. Nothing is pulled before.
    pub(super) started: CancellationToken,
    /// Notified when a queue was taken or given up.
    pub(super) changed: Notify,
    pub(super) stages: Stages,
}

/// Each counts the queues that have not passed a stage yet, so that one can wait for all of them.
pub(super) struct Stages {
    /// The first attempt to take the queue.
    pub(super) taking: TaskTracker,
    pub(super) draining: TaskTracker,
    pub(super) handing_over: TaskTracker,
}

/// The stages that one queue has not passed yet.
pub(super) struct Progress {
    taking: Option<TaskTrackerToken>,
    draining: Option<TaskTrackerToken>,
    handing_over: Option<TaskTrackerToken>,
}

impl Stages {
    pub(super) fn new() -> Self {
        // Only a closed tracker ends a wait. It still counts.
        let closed = || {
            let tracker = TaskTracker::new();
            tracker.close();
            tracker
        };
        Self {
            taking: closed(),
            draining: closed(),
            handing_over: closed(),
        }
    }

    pub(super) fn begin(&self) -> Progress {
        Progress {
            taking: Some(self.taking.token()),
            draining: Some(self.draining.token()),
            handing_over: Some(self.handing_over.token()),
        }
    }
}

enum End {
    Drained,
    LockLost,
}

impl Owner {
    /// Returns when the slot is revoked or the lock is lost, and no handler runs any more.
    pub(super) async fn own(&self, slot: &Arc<Slot>, mut progress: Progress) {
        let claim = self.locks.as_ref().map(|locks| locks.claim(&slot.queue));
        let lease = claim.as_ref().map(|claim| claim.lease.clone());
        let taking = Box::pin(self.take(slot, lease, &mut progress));
        if let Some(queue) = slot.revoked.run_until_cancelled(taking).await {
            self.consume_and_commit(slot, queue, &mut progress).await;
        }
        progress.taking = None;
        progress.draining = None;
        if let Some(claim) = claim {
            claim.release().await;
        }
    }

    async fn take(
        &self,
        slot: &Slot,
        lease: Option<Lease>,
        progress: &mut Progress,
    ) -> Arc<AssignedQueue> {
        let core = &self.membership.core;
        if let Some(lease) = &lease {
            self.wait_for_lock(slot, lease.clone(), progress).await;
        }
        let start = loop {
            match self.starts.find(&slot.queue).await {
                Ok(start) => break start,
                Err(error) => slot.indicator.report_failure(&error),
            }
            progress.taking = None;
            tokio::join!(core.doubt_route(&slot.queue.topic), sleep(TRY_AGAIN));
        };
        let in_file = match &self.store {
            OffsetStore::File(file) => file.read(&slot.queue),
            OffsetStore::Broker { .. } => None,
        };
        let continuity = match in_file {
            Some(entry) => Continuity::since(entry.offset, entry.written_ms),
            None => Continuity::from_now(core, &slot.queue, start.offset()),
        };
        self.open(slot, start, continuity, lease)
    }

    /// A concurrent consumer goes on without the lock if the broker grants none, as a slave does. It also does so after the time of
    /// a drain if the broker does not say whether the holder has crashed.
    async fn wait_for_lock(&self, slot: &Slot, mut lease: Lease, progress: &mut Progress) {
        let Membership { core, settings, .. } = &*self.membership;
        let begun = Instant::now();
        loop {
            let locked = || Error::QueueLocked {
                queue: (*slot.queue).clone(),
            };
            let (error, max_wait) = match lease.next_state().await {
                LockState::Held { .. } | LockState::Lost => return,
                LockState::Requested => continue,
                LockState::Refused(Holder::Member) => (locked(), Duration::MAX),
                LockState::Refused(Holder::Unknown) => (
                    locked(),
                    settings.drain().max(TRY_AGAIN).saturating_add(HANDOVER),
                ),
                // A master that does not answer would not name the offset either.
                LockState::Unavailable(error @ Error::Call(_)) => (error, Duration::MAX),
                LockState::Unavailable(error) => (error, HANDOVER),
            };
            let is_locked = matches!(error, Error::QueueLocked { .. });
            if !is_locked || begun.elapsed() >= HANDOVER {
                slot.indicator.report_failure(&error);
            }
            progress.taking = None;
            if !settings.is_ordered && begun.elapsed() >= max_wait {
                return;
            }
            if !is_locked {
                core.doubt_route(&slot.queue.topic).await;
            }
        }
    }

    fn open(
        &self,
        slot: &Slot,
        start: Start,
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

    async fn consume_and_commit(
        &self,
        slot: &Arc<Slot>,
        mut queue: Arc<AssignedQueue>,
        progress: &mut Progress,
    ) {
        let mut first_commit = CommitKind::Oneway;
        let mut start_before_any_seek = Some(queue.committable());
        let end = loop {
            // If this fails, the regular commits try again.
            _ = commit(&self.store, &queue, first_commit).await;
            slot.owned.send_replace(Some(queue.clone()));
            progress.taking = None;
            self.changed.notify_one();
            let end = self.consume(slot, &queue).await;
            let (End::Drained, Phase::MovesTo(offset)) = (&end, queue.close()) else {
                break end;
            };
            end_commits(&queue, Ok(())).await;
            // Handlers that block their threads must not overlap with those of the new offset.
            slot.revoked.run_until_cancelled(queue.tasks.wait()).await;
            let continuity = Continuity::from_now(&self.membership.core, &slot.queue, offset);
            let moved = self.open(slot, Start::Chosen(offset), continuity, queue.lease.clone());
            moved.tasks.spawn(async move { queue.tasks.wait().await });
            queue = moved;
            first_commit = CommitKind::Confirmed;
            start_before_any_seek = None;
        };
        progress.draining = None;
        let committed = match end {
            End::Drained => commit(&self.store, &queue, CommitKind::Confirmed)
                .await
                .map(drop),
            End::LockLost => Err(queue.not_owner()),
        };
        // Nothing comes again from a queue of which nothing was consumed.
        let is_untouched = start_before_any_seek == Some(queue.committable());
        end_commits(&queue, if is_untouched { Ok(()) } else { committed }).await;
        slot.owned.send_replace(None);
        self.changed.notify_one();
        if !queue.tasks.is_empty() {
            tracing::warn!(queue = %slot.queue, "a handler blocks its thread and cannot be cancelled; the queue stays locked until it ends");
            progress.handing_over = None;
            queue.tasks.wait().await;
        }
    }

    /// Runs the tasks of a queue, and ends them.
    async fn consume(&self, slot: &Arc<Slot>, queue: &Arc<AssignedQueue>) -> End {
        let Membership {
            group, settings, ..
        } = &*self.membership;
        let lock_lost = async {
            match &queue.lease {
                Some(lease) if settings.is_ordered => lease.expired().await,
                Some(lease) => lease.lost().await,
                None => std::future::pending().await,
            }
        };
        let drained = async {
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
                () = self.drain_timeout(slot) => if queue.has_handed_out() {
                    let time = self.membership.settings.drain();
                    tracing::warn!(queue = %slot.queue, group, "messages are still being processed after the drain time of {time:?}; they are delivered again");
                }
            }
        };
        queue.tasks.close();
        let end = tokio::select! {
            biased;
            () = lock_lost => {
                tracing::warn!(queue = %slot.queue, group, "the lock of the queue is lost; its handlers are cancelled");
                End::LockLost
            }
            () = drained => End::Drained,
            () = report_stalls(queue, self.handler.is_none()) => unreachable!("it never returns"),
            () = keep_committed(&self.store, queue) => unreachable!("it never returns"),
        };
        queue.draining.cancel();
        queue.cancelled.cancel();
        _ = timeout(CANCEL_TIMEOUT, queue.tasks.wait()).await;
        end
    }

    fn spawn_tasks(&self, slot: &Arc<Slot>, queue: &Arc<AssignedQueue>) {
        let fetcher = Fetcher::new(
            self.fetching.clone(),
            slot.clone(),
            queue.clone(),
            self.handler.is_none(),
        );
        queue.spawn_until_draining(fetcher.run());
        match self.handler.clone() {
            Some(handler) if self.membership.settings.is_ordered => {
                queue.spawn(ordered::work(queue.clone(), handler))
            }
            Some(handler) => {
                queue.spawn_until_draining(concurrent::dispatch(queue.clone(), handler))
            }
            None => {}
        }
    }

    /// Returns when a drain may take no longer.
    async fn drain_timeout(&self, slot: &Slot) {
        let Membership {
            settings, stopping, ..
        } = &*self.membership;
        let lets_handlers_finish =
            settings.drain.is_none() && self.handler.is_some() && slot.revoked.is_cancelled();
        if lets_handlers_finish {
            // The drain time comes on top, so that a handler that has timed out can send its message back.
            _ = timeout(settings.handler_timeout(), stopping.cancelled()).await;
        }
        sleep(settings.drain()).await;
    }

    /// Waits until the application has finished the messages that it has. It does not wait for polled ones at a seek or a stop: the
    /// task that has them is usually the one that asks for that.
    async fn drain(&self, queue: &AssignedQueue) {
        queue.tasks.wait().await;
        let finished = async {
            while queue.phase() == Phase::Open && queue.has_handed_out() {
                queue.freed.notified().await;
            }
        };
        if self.handler.is_none() {
            self.membership.stopping.run_until_cancelled(finished).await;
        }
    }
}
