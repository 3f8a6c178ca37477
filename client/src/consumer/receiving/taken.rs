//! [`Taken`]: a message delivered in receive mode.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::receipt::{Receipt, Settler, VisibilityChange};
use crate::Delivery;
use crate::consumer::budget::MemoryCharge;
use crate::error::Result;

/// A message from a [`Receiver`](crate::Receiver). The broker hides it from the group for its invisible time, and then
/// redelivers it unless it was acknowledged.
///
/// Each method returns when the broker has made the change durable, and retries for up to 30 s during a failover. It
/// fails with [`Error::StaleReceipt`](crate::Error::StaleReceipt) if the message has been redelivered meanwhile.
#[must_use = "a message that is not acknowledged is delivered again"]
pub struct Taken {
    settler: Arc<Settler>,
    delivery: Delivery,
    receipt: Receipt,
    _charge: MemoryCharge,
}

impl Taken {
    pub(super) fn new(settler: Arc<Settler>, delivery: Delivery, receipt: Receipt) -> Self {
        settler.held.fetch_add(1, Ordering::Relaxed);
        settler.unsettled.lock().record_received(
            &receipt.queue,
            receipt.offset,
            receipt.pop_time,
            delivery.attempts(),
        );
        Self {
            _charge: settler.membership.budget.charge(delivery.body().len()),
            settler,
            delivery,
            receipt,
        }
    }

    pub(super) fn receipt(&self) -> &Receipt {
        &self.receipt
    }

    /// Acknowledges the message. After `Ok` it is never redelivered.
    pub async fn ack(&self) -> Result<()> {
        self.settler.acknowledge(vec![&self.receipt]).await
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

    pub(super) async fn change(&self, change: VisibilityChange) -> Result<()> {
        self.settler
            .change(&self.receipt, change, Some(&self.delivery))
            .await
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.settler.held.fetch_sub(1, Ordering::Relaxed);
        let (receipt, mut unsettled) = (&self.receipt, self.settler.unsettled.lock());
        unsettled.record_dropped(&receipt.queue, receipt.offset, receipt.pop_time);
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
