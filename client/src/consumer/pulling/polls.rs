//! Implements `PullConsumer::poll`. To *finish* a polled batch is to mark it as consumed, which lets its offsets be
//! committed. A call of `commit` finishes the batch. With automatic commit, so do `shutdown` and the next `poll`.
//!
//! Each clone of the consumer has a `Poller`, and all share one `PollState`. Batches are tracked for each clone, so
//! that one worker's poll does not finish the messages that another is still processing.
//!
//! A clone may be dropped with unfinished batches for two reasons:
//!
//! * Its worker has failed or was cancelled. The batches must be redelivered.
//! * The program makes a temporary clone for each call, as in `consumer.clone().poll(..)`, and is about to process the
//!   messages. Redelivering would give it the same messages forever. So the batches are kept as *orphans*, and the next
//!   new clone that polls *adopts* them, as if it had polled them itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::assignment::{Assignment, Batch};
use crate::Delivery;
use crate::error::{Error, Result};

pub(in crate::consumer) struct PollState {
    pub(in crate::consumer) assignment: Arc<Assignment>,
    next_id: AtomicU64,
    /// By poller id: the batches that were polled and are not finished yet. A clone has an entry, possibly empty,
    /// from its first poll until it is dropped.
    unfinished: Mutex<BTreeMap<u64, Vec<Batch>>>,
    orphaned: Mutex<Option<OrphanedBatches>>,
}

struct OrphanedBatches {
    batches: Vec<Batch>,
    /// Pollers with this id or a higher one were created after the drop, and so may be the next temporary clone.
    first_new_id: u64,
}

impl PollState {
    pub(in crate::consumer) fn new(assignment: Arc<Assignment>) -> Arc<Self> {
        Arc::new(Self {
            assignment,
            next_id: AtomicU64::new(0),
            unfinished: Mutex::default(),
            orphaned: Mutex::default(),
        })
    }

    fn redeliver(&self, batches: Vec<Batch>) {
        tracing::warn!(
            group = self.assignment.membership().group,
            "a clone of the consumer was dropped before its next poll or commit, so its messages are delivered again; \
             keep one clone for each worker"
        );
        for batch in batches {
            batch.queue.put_back(batch.messages);
        }
        self.assignment.arrived().notify_waiters();
    }

    /// Returns up to `max` messages of one queue. Safe to cancel.
    pub(in crate::consumer) async fn next(&self, max: usize) -> Result<Batch> {
        let stopping = &self.assignment.membership().stopping;
        loop {
            // Register before checking, so that no notification is missed in between.
            let arrived = self.assignment.arrived().notified();
            if let Some(batch) = self.assignment.take(max) {
                return Ok(batch);
            }
            stopping
                .run_until_cancelled(arrived)
                .await
                .ok_or(Error::Closed)?;
        }
    }
}

/// One clone's handle to the `PollState`. A new clone starts without messages.
pub(in crate::consumer) struct Poller {
    pub(in crate::consumer) polls: Arc<PollState>,
    id: u64,
}

impl Poller {
    pub(in crate::consumer) fn new(polls: Arc<PollState>) -> Self {
        Self {
            id: polls.next_id.fetch_add(1, Ordering::Relaxed),
            polls,
        }
    }

    /// Adopts any orphans if this poller was created after their clone was dropped. Otherwise redelivers them. Call
    /// this before each poll and its automatic commit.
    pub(in crate::consumer) fn begin_poll(&self) {
        let mut unfinished = self.polls.unfinished.lock();
        let own_batches = unfinished.entry(self.id).or_default();
        match self.polls.orphaned.lock().take() {
            Some(orphans) if self.id >= orphans.first_new_id => own_batches.extend(orphans.batches),
            Some(orphans) => self.polls.redeliver(orphans.batches),
            None => {}
        }
    }

    pub(in crate::consumer) async fn poll(
        &self,
        max: usize,
        timeout: Duration,
    ) -> Result<Vec<Delivery>> {
        let Ok(batch) = tokio::time::timeout(timeout, self.polls.next(max)).await else {
            return Ok(Vec::new());
        };
        let batch = batch?;
        let messages = batch.messages.clone();
        self.polls
            .unfinished
            .lock()
            .entry(self.id)
            .or_default()
            .push(batch);
        Ok(messages)
    }

    pub(in crate::consumer) fn finish_own(&self) {
        let batches = self
            .polls
            .unfinished
            .lock()
            .get_mut(&self.id)
            .map(std::mem::take);
        batches.into_iter().flatten().for_each(finish);
    }

    /// Finishes this clone's messages. A clone that has never polled is probably used only to commit or to shut down,
    /// so it finishes the messages of the other clones, provided that at most `max_others` live clones have polled.
    pub(in crate::consumer) fn finish_own_or_others(&self, max_others: usize) {
        self.finish_own();
        let mut unfinished = self.polls.unfinished.lock();
        if !unfinished.contains_key(&self.id) && unfinished.len() <= max_others {
            if let Some(orphans) = self.polls.orphaned.lock().take() {
                orphans.batches.into_iter().for_each(finish);
            }
            unfinished
                .values_mut()
                .flat_map(std::mem::take)
                .for_each(finish);
        }
    }
}

fn finish(batch: Batch) {
    batch
        .queue
        .finish(batch.messages.iter().map(Delivery::queue_offset));
}

impl Clone for Poller {
    fn clone(&self) -> Self {
        Self::new(self.polls.clone())
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        let polls = &self.polls;
        let mut unfinished = polls.unfinished.lock();
        let batches = unfinished.remove(&self.id).unwrap_or_default();
        let Some(last_batch) = batches.last() else {
            return;
        };
        if polls.assignment.membership().stopping.is_cancelled() {
            return;
        }
        // The reason for the drop is unknown, so the clone counts as temporary only if no other live clone has polled
        // (as they would in a pool of workers), the thread is not panicking, and the application still holds all
        // messages of the last poll.
        let is_temporary = unfinished.is_empty()
            && !std::thread::panicking()
            && last_batch.messages.iter().all(Delivery::has_clone);
        if is_temporary {
            let first_new_id = polls.next_id.load(Ordering::Relaxed);
            *polls.orphaned.lock() = Some(OrphanedBatches {
                batches,
                first_new_id,
            });
        } else {
            polls.redeliver(batches);
        }
    }
}
