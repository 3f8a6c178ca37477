//! The request and the result of settling messages.

use tokio::sync::oneshot;

use crate::base::Refusal;

/// The decoded receipt handle, which identifies one delivery of a message. `pop_ms` is the delivery time.
#[derive(Clone, Copy)]
pub(crate) struct DeliveryHandle {
    pub(crate) queue_id: i32,
    pub(crate) offset: i64,
    pub(crate) pop_ms: i64,
}

pub(crate) enum Settlement {
    Acknowledge,
    /// Keep the messages invisible for `ms` from now.
    Delay {
        ms: i64,
        counts_as_attempt: bool,
    },
    /// The consumer now works on this message alone.
    BeginTrial,
    /// Processing has failed: redeliver after a backoff, or dead-letter if no retry is left.
    Retry {
        /// The backoff, or `None` to use the group's retry policy.
        ms: Option<i64>,
        /// The retry limit, or `None` to use the group's.
        max_retries: Option<i32>,
        why: Option<String>,
    },
}

#[derive(Clone, Copy, Default)]
pub(crate) struct SettleResult {
    /// The settlement is durable once the commit log is durable up to this offset.
    pub(crate) journal_end: i64,
    /// The number of handles whose message needs no more delivery, for example because it was already acknowledged.
    pub(crate) already_finished: usize,
    /// The number of handles that are not from their message's current delivery.
    pub(crate) stale: usize,
    /// The number of handles that match no known delivery.
    pub(crate) unknown: usize,
    /// After a delay or a retry: the times for the message's new receipt handle.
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
    /// Merges in the result for further handles. Only the last `renewed` is kept.
    pub(crate) fn add(&mut self, other: Self) {
        self.journal_end = self.journal_end.max(other.journal_end);
        self.renewed = other.renewed;
        self.already_finished += other.already_finished;
        self.stale += other.stale;
        self.unknown += other.unknown;
    }
}

pub(crate) type SettleJob = (
    Vec<DeliveryHandle>,
    Settlement,
    oneshot::Sender<Result<SettleResult, Refusal>>,
);

pub(crate) type SettleReceiver = oneshot::Receiver<Result<SettleResult, Refusal>>;
