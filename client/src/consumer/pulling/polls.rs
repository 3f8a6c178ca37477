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
}

impl Polls {
    pub(in crate::consumer) fn new(assignment: Arc<Assignment>) -> Arc<Self> {
        Arc::new(Self {
            assignment,
            next_id: AtomicU64::new(0),
            unfinished: Mutex::default(),
        })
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

    pub(in crate::consumer) async fn poll(
        &self,
        max: usize,
        timeout: Duration,
    ) -> Result<Vec<Delivery>> {
        self.polls.unfinished.lock().entry(self.id).or_default();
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
    /// Its task may have panicked or been cancelled, so the other clones get its messages.
    fn drop(&mut self) {
        let batches = self
            .polls
            .unfinished
            .lock()
            .remove(&self.id)
            .unwrap_or_default();
        let membership = self.polls.assignment.membership();
        if batches.is_empty() || membership.stopping.is_cancelled() {
            return;
        }
        tracing::warn!(
            group = membership.group,
            "a clone of the consumer was dropped before its next poll or commit; its messages are delivered again"
        );
        for batch in batches {
            batch.queue.put_back(batch.messages);
        }
        self.polls.assignment.arrived().notify_waiters();
    }
}
