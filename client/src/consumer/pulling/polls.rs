//! Hands the messages of a `PullConsumer` to the application. To *finish* a polled batch is to mark it as consumed,
//! which lets its offsets be committed. A call of `commit` finishes the batch. With automatic commit, so does the next
//! `poll`.
//!
//! Each clone of the consumer has its own `Poller`, so that no worker finishes the messages that another is still
//! processing. The unfinished batches of a dropped clone are redelivered.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::assignment::{Assignment, Batch};
use super::queue::AssignedQueue;
use crate::consumer::outcome::backoff;
use crate::error::Result;
use crate::message::delivery::Delivery;
use crate::message::job::Job;

/// A poll waits this long for messages before it reports a refusal, so that a loop that goes on is no busy loop.
const REFUSAL_PAUSE: Duration = Duration::from_millis(500);

impl Assignment {
    /// Returns up to `max` messages of one queue. Safe to cancel.
    pub(in crate::consumer) async fn next_batch(&self, max: usize) -> Result<Batch> {
        let membership = self.membership();
        loop {
            // Register before checking, so that no notification is missed in between.
            let arrived = self.arrived().notified();
            membership.check_running()?;
            if let Some(batch) = self.take(max) {
                return Ok(batch);
            }
            membership.stopping.run_until_cancelled(arrived).await;
        }
    }

    /// Offers a message again that the application has dropped. The pause keeps a message on which the application
    /// always fails from causing a busy loop.
    pub(in crate::consumer) fn redeliver_later(
        self: Arc<Self>,
        queue: Arc<AssignedQueue>,
        mut message: Delivery,
    ) {
        let pause = backoff(message.local_retries);
        message.record_local_failure();
        let runtime = &queue.membership.core.runtime.clone();
        runtime.spawn(async move {
            queue
                .draining
                .run_until_cancelled(tokio::time::sleep(pause))
                .await;
            queue.put_back(vec![message]);
            self.arrived().notify_waiters();
        });
    }
}

struct PolledBatch {
    queue: Arc<AssignedQueue>,
    messages: Vec<Delivery>,
    job: Weak<Job>,
}

impl Drop for PolledBatch {
    fn drop(&mut self) {
        if let Some(job) = self.job.upgrade() {
            job.end();
        }
    }
}

/// A new clone starts without messages.
pub(in crate::consumer) struct Poller {
    pub(in crate::consumer) assignment: Arc<Assignment>,
    unfinished: Mutex<Vec<PolledBatch>>,
}

impl Poller {
    pub(in crate::consumer) fn new(assignment: Arc<Assignment>) -> Self {
        Self {
            assignment,
            unfinished: Mutex::default(),
        }
    }

    pub(in crate::consumer) async fn poll(
        &self,
        max: usize,
        timeout: Duration,
    ) -> Result<Vec<Delivery>> {
        let pause = tokio::time::sleep(REFUSAL_PAUSE.min(timeout));
        let refusal = async {
            pause.await;
            self.assignment.membership().health.access_failure().await
        };
        let batch = tokio::select! {
            biased;
            batch = self.assignment.next_batch(max) => batch,
            error = refusal => return Err(error),
            () = tokio::time::sleep(timeout) => return Ok(Vec::new()),
        };
        let Batch {
            queue,
            messages,
            job,
        } = batch?;
        let job = Arc::new(job);
        let polled = messages
            .iter()
            .map(|message| message.clone_for(&job))
            .collect();
        let job = Arc::downgrade(&job);
        self.unfinished.lock().push(PolledBatch {
            queue,
            messages,
            job,
        });
        Ok(polled)
    }

    pub(in crate::consumer) fn finish(&self) {
        for batch in std::mem::take(&mut *self.unfinished.lock()) {
            batch
                .queue
                .finish(batch.messages.iter().map(Delivery::queue_offset));
        }
    }
}

impl Clone for Poller {
    fn clone(&self) -> Self {
        Self::new(self.assignment.clone())
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        let membership = self.assignment.membership();
        let batches = std::mem::take(self.unfinished.get_mut());
        if !batches.is_empty() && !membership.stopping.is_cancelled() {
            tracing::warn!(
                group = membership.group,
                "a clone of the consumer was dropped before its next poll or commit, so its messages are delivered \
                 again; keep one clone for each worker"
            );
        }
        for mut batch in batches {
            batch.queue.put_back(std::mem::take(&mut batch.messages));
            self.assignment.arrived().notify_waiters();
        }
    }
}
