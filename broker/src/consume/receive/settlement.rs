//! The types for *settling* messages that a POP consumer has received: acknowledging them, changing their invisible
//! time, or reporting a failure. In POP mode, the broker hides a delivered message from the group for its *invisible
//! time*, and then redelivers it unless it was acknowledged.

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
        /// The consumer's description of the failure.
        why: Option<String>,
    },
}

/// The result of a settle request.
#[derive(Clone, Copy, Default)]
pub(crate) struct SettleResult {
    /// The commit log offset at which the settlement's journal records (the broker's metadata records) end. The
    /// settlement is durable once the log is durable up to this offset.
    pub(crate) journal_end: i64,
    /// The number of handles whose message needs no more delivery, for example because it was already acknowledged.
    pub(crate) already_finished: usize,
    /// The number of handles that are not from their message's current delivery.
    pub(crate) stale: usize,
    /// The number of handles that match no known delivery.
    pub(crate) unknown: usize,
    /// After `Settlement::Delay`: the times for the message's new receipt handle.
    pub(crate) renewed: RenewedTimes,
}

/// The times in a renewed receipt handle. The message becomes visible again at `pop_ms + invisible_ms`.
#[derive(Clone, Copy, Default)]
pub(crate) struct RenewedTimes {
    /// The original delivery time. A renewal keeps it, because it identifies the delivery.
    pub(crate) pop_ms: i64,
    /// The invisible time, counted from `pop_ms` rather than from the renewal.
    pub(crate) invisible_ms: i64,
}

impl SettleResult {
    /// Merges in the result for further handles. Only the last result's `renewed` is kept.
    pub(crate) fn add(&mut self, other: Self) {
        self.journal_end = self.journal_end.max(other.journal_end);
        self.renewed = other.renewed;
        self.already_finished += other.already_finished;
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
