//! [`Taken`]: a message that was received, and what becomes of it.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::receipt::{Change, Receipt, Settler};
use crate::Delivery;
use crate::consumer::budget::MemoryCharge;
use crate::error::Result;

/// A message from a [`Receiver`](crate::Receiver). The group does not get it again until its invisible time ends, or at all once it is
/// acknowledged.
///
/// Each call returns when the broker has made it durable, and is repeated for up to 30 s during a failover. It fails with
/// [`Error::StaleReceipt`](crate::Error::StaleReceipt) if the message was handed out again meanwhile.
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
        settler.unsettled.lock().received(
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

    /// The message was consumed. After `Ok` it never comes again.
    pub async fn ack(&self) -> Result<()> {
        self.settler.acknowledge(vec![&self.receipt]).await
    }

    /// It has failed, and comes again after the pause of the group's retry policy. After its last attempt it becomes a dead letter
    /// instead, with the text of [`explain`](Delivery::explain).
    pub async fn retry(&self) -> Result<()> {
        self.change(Change::Retry).await
    }

    /// As [`retry`](Self::retry), after this time: 12 hours at most.
    pub async fn retry_after(&self, delay: Duration) -> Result<()> {
        self.change(Change::RetryAfter(delay)).await
    }

    /// Makes it a dead letter at once.
    pub async fn reject(&self) -> Result<()> {
        self.change(Change::Reject).await
    }

    /// Its invisible time now ends after this time: 12 hours at most. The broker no longer renews it.
    pub async fn extend(&self, time: Duration) -> Result<()> {
        self.change(Change::Extend(time)).await
    }

    pub(super) async fn change(&self, change: Change) -> Result<()> {
        self.settler
            .change(&self.receipt, change, self.new_error())
            .await
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.settler.held.fetch_sub(1, Ordering::Relaxed);
        let (receipt, mut unsettled) = (&self.receipt, self.settler.unsettled.lock());
        unsettled.dropped(&receipt.queue, receipt.offset, receipt.pop_time);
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
