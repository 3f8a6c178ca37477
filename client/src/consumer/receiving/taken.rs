//! [`Taken`]: a message delivered in receive mode.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::ack_queue::AckQueue;
use super::receipt::{Receipt, SourceKey, VisibilityChange, is_transient};
use crate::consumer::budget::MemoryCharge;
use crate::consumer::outcome::backoff;
use crate::error::Result;
use crate::message::delivery::Delivery;

/// A message from a [`Receiver`](crate::Receiver). The broker hides it from the group for its invisible time, and then
/// redelivers it unless it was acknowledged. A message that is dropped unsettled comes again sooner, after a pause that
/// doubles from 1 s with each attempt.
///
/// Each async method returns when the broker has made the change durable, and retries for up to 30 s during a failover.
/// It fails with [`Error::StaleReceipt`](crate::Error::StaleReceipt) if the message has been retried or redelivered
/// meanwhile.
#[must_use = "a message that is not acknowledged is delivered again"]
pub struct Taken {
    acks: Arc<AckQueue>,
    pub(super) source: Arc<SourceKey>,
    delivery: Delivery,
    receipt: Receipt,
    /// The broker suspects the message of killing consumers, so the application must get it alone.
    pub(super) is_trial: bool,
    /// When the application has got the message.
    seen_at: Option<Instant>,
    _charge: MemoryCharge,
}

impl Taken {
    pub(super) fn new(
        acks: Arc<AckQueue>,
        source: Arc<SourceKey>,
        delivery: Delivery,
        receipt: Receipt,
        is_trial: bool,
    ) -> Self {
        let settler = &acks.settler;
        settler.held.fetch_add(1, Ordering::Relaxed);
        settler.unsettled.lock().record_received(
            &receipt.queue,
            receipt.offset,
            receipt.pop_time,
            delivery.attempts(),
        );
        Self {
            _charge: settler.membership.budget.charge(delivery.body().len()),
            acks,
            source,
            delivery,
            receipt,
            is_trial,
            seen_at: None,
        }
    }

    pub(super) fn receipt(&self) -> &Receipt {
        &self.receipt
    }

    /// Acknowledges the message in the background, together with others. That is many times faster than awaiting
    /// [`ack`](Self::ack) for each message.
    ///
    /// [`Receiver::commit`](crate::Receiver::commit) and [`Receiver::stop`](crate::Receiver::stop) wait for the brokers,
    /// and report a failure. If the process ends before that, the last finished messages may be delivered again.
    pub fn finish(self) {
        self.record_pace();
        let receipt = self.receipt.hand_over();
        self.acks
            .settler
            .unsettled
            .lock()
            .forget(&receipt.queue, receipt.offset);
        self.acks.push(&self.source, receipt);
    }

    /// Acknowledges the message, and waits for the broker. After `Ok` it is never redelivered.
    pub async fn ack(&self) -> Result<()> {
        self.acks.settler.acknowledge(vec![&self.receipt]).await
    }

    /// Marks the message as failed, to be redelivered after the delay of the group's retry policy. After its last
    /// attempt it becomes a dead letter instead, with the text given to [`explain`](Delivery::explain).
    pub async fn retry(&self) -> Result<()> {
        self.change(VisibilityChange::Retry).await
    }

    /// As [`retry`](Self::retry), with this delay: 12 hours at most.
    pub async fn retry_after(&self, delay: Duration) -> Result<()> {
        self.change(VisibilityChange::RetryAfter(delay)).await
    }

    /// Makes the message a dead letter at once.
    pub async fn reject(&self) -> Result<()> {
        self.change(VisibilityChange::Reject).await
    }

    /// Keeps the message invisible for `time` from now: 12 hours at most. If the broker was extending the invisible
    /// time automatically, it stops doing so.
    pub async fn extend(&self, time: Duration) -> Result<()> {
        self.change(VisibilityChange::Extend(time)).await
    }

    /// Tells the broker that the application now works on this message alone.
    pub(super) async fn begin_trial(self) -> Self {
        // After a failure the broker blames no message, and only repeats the trial.
        _ = self.change(VisibilityChange::BeginTrial).await;
        self
    }

    /// Call this when the application's work on the message has ended.
    pub(super) fn record_pace(&self) {
        if let Some(seen_at) = self.seen_at {
            let mut pace = self.acks.settler.pace.lock();
            pace.record(seen_at.elapsed(), self.body().len());
        }
    }

    pub(super) fn mark_seen(&mut self) {
        self.seen_at = Some(Instant::now());
    }

    /// Hands a dropped message back to its broker. If the application has seen it, its invisible time is shortened. A
    /// retry would blame the message, although a panic or a `?` drops a whole batch. The broker finds the guilty one
    /// among messages whose time has expired.
    fn release(&self, job: TaskTrackerToken) {
        let settler = self.acks.settler.clone();
        let Some(receiving) = settler.membership.settings.receiving else {
            unreachable!("only receive mode has a `Taken`")
        };
        let change = match self.seen_at.is_some() {
            // The broker takes the messages that it renews back from a member that leaves.
            true if receiving.auto_renew && settler.drained.is_cancelled() => return,
            true => {
                VisibilityChange::Extend(backoff(self.attempts()).min(receiving.invisible_time))
            }
            false => VisibilityChange::GiveBack,
        };
        let receipt = self.receipt.hand_over();
        self.acks.settler.membership.core.runtime.spawn(async move {
            let _job = job;
            // A renewed message would stay hidden for hours, so an outage is waited out.
            while let Err(error) = settler.change(&receipt, change, None).await {
                if !receiving.auto_renew || !is_transient(&error) || settler.drained.is_cancelled()
                {
                    return tracing::debug!(%error, "a dropped message keeps its invisible time");
                }
            }
        });
    }

    pub(super) async fn change(&self, change: VisibilityChange) -> Result<()> {
        self.acks
            .settler
            .change(&self.receipt, change, Some(&self.delivery))
            .await
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.acks.settler.held.fetch_sub(1, Ordering::Relaxed);
        let Receipt {
            queue,
            offset,
            pop_time,
            ..
        } = &self.receipt;
        self.acks
            .settler
            .unsettled
            .lock()
            .record_dropped(queue, *offset, *pop_time);
        if let Some(token) = self.receipt.job.end() {
            self.release(token);
        }
    }
}

impl Deref for Taken {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        &self.delivery
    }
}

impl std::fmt::Debug for Taken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.delivery.fmt(f)
    }
}
