//! What a consumer asks for a message that it has received, and the result.

use tokio::sync::oneshot;

use crate::base::Refusal;

/// What a receipt handle says.
#[derive(Clone, Copy)]
pub(crate) struct Handle {
    pub(crate) queue_id: i32,
    pub(crate) offset: i64,
    pub(crate) pop_ms: i64,
}

/// What is to become of messages.
pub(crate) enum Settlement {
    Acknowledge,
    Delay {
        ms: i64,
        /// Whether the delivery counts as an attempt.
        counts: bool,
    },
    /// It has failed.
    Retry {
        /// `None`: the pause of the group's policy.
        ms: Option<i64>,
        /// `None`: the group's limit.
        retries: Option<i32>,
        why: Option<String>,
    },
}

/// What came of that.
#[derive(Clone, Copy, Default)]
pub(crate) struct Settled {
    /// End of the journal.
    pub(crate) end: i64,
    /// How many handles had each [`Claim`] but the current one.
    pub(crate) ended: usize,
    pub(crate) stale: usize,
    pub(crate) unknown: usize,
    /// For the new handle of a message that was put off.
    pub(crate) renewed: RenewedTimes,
}

/// A renewed handle keeps the time of its delivery, which tells it from the handles of all other deliveries. Clients add both times
/// to learn when the message is due.
#[derive(Clone, Copy, Default)]
pub(crate) struct RenewedTimes {
    pub(crate) pop_ms: i64,
    pub(crate) invisible_ms: i64,
}

impl Settled {
    pub(crate) fn add(&mut self, other: Self) {
        self.end = self.end.max(other.end);
        self.renewed = other.renewed;
        self.ended += other.ended;
        self.stale += other.stale;
        self.unknown += other.unknown;
    }
}

/// A job to settle messages, and where its answer goes.
pub(crate) type Settling = (
    Vec<Handle>,
    Settlement,
    oneshot::Sender<Result<Settled, Refusal>>,
);

/// Where the outcome of a settlement arrives.
pub(crate) type Outcome = oneshot::Receiver<Result<Settled, Refusal>>;
