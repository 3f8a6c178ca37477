//! Hands messages to an application that asks for them, and remembers which clone of the consumer has which.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use super::assignment::{Assignment, Batch};
use crate::Delivery;
use crate::error::{Error, Result};

pub(in crate::consumer) struct Polls {
    pub(in crate::consumer) assignment: Arc<Assignment>,
    next_id: AtomicU64,
    /// By the id of each poller that has polled: what it has got and not marked as consumed.
    unfinished: Mutex<BTreeMap<u64, Vec<Batch>>>,
    left_behind: Mutex<Option<LeftBehind>>,
}

/// The messages of the only clone that polled, which the application has kept longer than that clone. This is a program that makes
/// a new clone for each call, so the next new clone continues the dropped one.
struct LeftBehind {
    batches: Vec<Batch>,
    first_new_id: u64,
}

impl Polls {
    pub(in crate::consumer) fn new(assignment: Arc<Assignment>) -> Arc<Self> {
        Arc::new(Self {
            assignment,
            next_id: AtomicU64::new(0),
            unfinished: Mutex::default(),
            left_behind: Mutex::default(),
        })
    }

    fn deliver_again(&self, batches: Vec<Batch>) {
        tracing::warn!(
            group = self.assignment.membership().group,
            "a clone of the consumer was dropped before its next poll or commit, so its messages are delivered again; keep one clone for each worker"
        );
        for batch in batches {
            batch.queue.put_back(batch.messages);
        }
        self.assignment.arrived().notify_waiters();
    }

    /// Waits for messages, and returns up to `max` of one queue. Safe to cancel.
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

/// One clone of a polled consumer. A further clone starts without messages.
pub(in crate::consumer) struct Poller {
    pub(in crate::consumer) polls: Arc<Polls>,
    id: u64,
}

impl Poller {
    pub(in crate::consumer) fn new(polls: Arc<Polls>) -> Self {
        Self {
            id: polls.next_id.fetch_add(1, Ordering::Relaxed),
            polls,
        }
    }

    /// To be called before each poll, and before its automatic commit.
    pub(in crate::consumer) fn begin_poll(&self) {
        let mut unfinished = self.polls.unfinished.lock();
        let own = unfinished.entry(self.id).or_default();
        match self.polls.left_behind.lock().take() {
            Some(left) if self.id >= left.first_new_id => own.extend(left.batches),
            Some(left) => self.polls.deliver_again(left.batches),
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

    /// Marks what this poller has got as consumed.
    pub(in crate::consumer) fn finish_own(&self) {
        let batches = self
            .polls
            .unfinished
            .lock()
            .get_mut(&self.id)
            .map(std::mem::take);
        batches.into_iter().flatten().for_each(finish);
    }

    /// As [`Self::finish_own`]. A clone that has never polled can only mean the others, and acts for up to `max_others` of them.
    pub(in crate::consumer) fn finish_own_or_others(&self, max_others: usize) {
        self.finish_own();
        let mut unfinished = self.polls.unfinished.lock();
        if !unfinished.contains_key(&self.id) && unfinished.len() <= max_others {
            if let Some(left) = self.polls.left_behind.lock().take() {
                left.batches.into_iter().for_each(finish);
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
        let Some(last) = batches.last() else { return };
        if polls.assignment.membership().stopping.is_cancelled() {
            return;
        }
        if unfinished.is_empty()
            && !std::thread::panicking()
            && last.messages.iter().all(Delivery::has_clone)
        {
            let first_new_id = polls.next_id.load(Ordering::Relaxed);
            *polls.left_behind.lock() = Some(LeftBehind {
                batches,
                first_new_id,
            });
        } else {
            // Its task may have failed or been cancelled.
            polls.deliver_again(batches);
        }
    }
}
