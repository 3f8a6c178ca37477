//! The types for settling messages that a POP consumer has received: acknowledging them, changing their invisible time,
//! or reporting a failure.

use tokio::sync::oneshot;

use crate::base::Refusal;

/// The decoded receipt handle, which identifies one delivery of a message. `pop_ms` is the delivery time.
#[derive(Clone, Copy)]
pub(crate) struct DeliveryHandle {
    pub(crate) queue_id: i32,
    pub(crate) offset: i64,
    pub(crate) pop_ms: i64,
}

/// What the consumer wants done with the messages.
pub(crate) enum Settlement {
    Acknowledge,
    /// Keep the messages invisible for `ms` from now.
    Delay {
        ms: i64,
        /// Whether the delivery counts as an attempt.
        counts_as_attempt: bool,
    },
    /// Processing has failed: redeliver after a backoff, or dead-letter if no retry is left.
    Retry {
        /// The backoff, or `None` to use the group's retry policy.
        ms: Option<i64>,
        /// The retry limit, or `None` to use the group's.
        max_retries: Option<i32>,
        why: Option<String>,
    },
}

/// The result of a settle request.
#[derive(Clone, Copy, Default)]
pub(crate) struct SettleResult {
    /// The log offset up to which the journal must be durable for this result to be.
    pub(crate) journal_end: i64,
    /// The number of handles whose message was already finished.
    pub(crate) ended: usize,
    /// The number of handles that are not from their message's current delivery.
    pub(crate) stale: usize,
    /// The number of handles that match no known delivery.
    pub(crate) unknown: usize,
    /// The times for the new receipt handle of a delayed message.
    pub(crate) renewed: RenewedTimes,
}

/// The times in a renewed receipt handle. It keeps the original delivery time, which distinguishes it from the handles
/// of other deliveries. Clients add both times to learn when the message becomes visible again.
#[derive(Clone, Copy, Default)]
pub(crate) struct RenewedTimes {
    pub(crate) pop_ms: i64,
    pub(crate) invisible_ms: i64,
}

impl SettleResult {
    pub(crate) fn add(&mut self, other: Self) {
        self.journal_end = self.journal_end.max(other.journal_end);
        self.renewed = other.renewed;
        self.ended += other.ended;
        self.stale += other.stale;
        self.unknown += other.unknown;
    }
}

/// A job to settle messages, and where its answer goes.
pub(crate) type SettleJob = (
    Vec<DeliveryHandle>,
    Settlement,
    oneshot::Sender<Result<SettleResult, Refusal>>,
);

/// Where the outcome of a settlement arrives.
pub(crate) type SettleReceiver = oneshot::Receiver<Result<SettleResult, Refusal>>;
