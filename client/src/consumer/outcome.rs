//! The results that handlers return.

use std::time::Duration;

/// Result of a message in a concurrent handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The message was consumed.
    Done,
    /// Deliver it again. The delay grows each time.
    Retry,
    /// Deliver it again after the delay of this level.
    RetryAtLevel(i32),
    /// Put it into the dead-letter topic at once.
    Reject,
}

impl Outcome {
    /// The delay level for sending the message back. `None` if it was consumed.
    pub(crate) fn level(self) -> Option<i32> {
        match self {
            Self::Done => None,
            Self::Retry => Some(0),
            Self::RetryAtLevel(level) => Some(level.max(1)),
            Self::Reject => Some(-1),
        }
    }
}

/// Result of a message in an ordered handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OrderedOutcome {
    /// The message was consumed. The next one follows.
    Done,
    /// Suspend the queue for the time set in the builder, then deliver the message again.
    Suspend,
    /// As [`Suspend`](Self::Suspend), for this time.
    SuspendFor(Duration),
}

/// Results of the messages that one call of a handler got.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcomes {
    /// The same for all.
    All(Outcome),
    /// One for each message, in order. Messages without a result are delivered again.
    Each(Vec<Outcome>),
}

impl Outcomes {
    pub(crate) fn of(&self, index: usize) -> Outcome {
        match self {
            Self::All(outcome) => *outcome,
            Self::Each(each) => each.get(index).copied().unwrap_or(Outcome::Retry),
        }
    }
}

impl From<Outcome> for Outcomes {
    fn from(outcome: Outcome) -> Self {
        Self::All(outcome)
    }
}

impl From<Vec<Outcome>> for Outcomes {
    fn from(each: Vec<Outcome>) -> Self {
        Self::Each(each)
    }
}

impl From<()> for Outcomes {
    /// Means [`Outcome::Done`].
    fn from((): ()) -> Self {
        Self::All(Outcome::Done)
    }
}

impl<E: std::fmt::Display> From<Result<(), E>> for Outcomes {
    /// `Ok` means that the message was consumed. An error is logged, and the message is delivered again.
    fn from(result: Result<(), E>) -> Self {
        match result {
            Ok(()) => Self::All(Outcome::Done),
            Err(error) => {
                tracing::warn!(%error, "the handler failed; the message is delivered again");
                Self::All(Outcome::Retry)
            }
        }
    }
}

impl From<()> for OrderedOutcome {
    /// Means [`OrderedOutcome::Done`].
    fn from((): ()) -> Self {
        Self::Done
    }
}

impl<E: std::fmt::Display> From<Result<(), E>> for OrderedOutcome {
    /// `Ok` means that the message was consumed. An error is logged, and the queue is suspended.
    fn from(result: Result<(), E>) -> Self {
        match result {
            Ok(()) => Self::Done,
            Err(error) => {
                tracing::warn!(%error, "the handler failed; the queue is paused");
                Self::Suspend
            }
        }
    }
}
