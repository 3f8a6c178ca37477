//! The outcomes that a handler returns, and their conversions from `()` and `Result`.

use std::fmt::Display;
use std::time::Duration;

use minimq_protocol::message::delay_level::DelayLevels;

/// The delay before a message comes again, if no broker decides that. It doubles from 1 s to 1 min.
pub(super) fn backoff(failures: i32) -> Duration {
    Duration::from_secs(2_u64.pow(failures.clamp(0, 6) as u32).min(60))
}

/// Result of a message in a concurrent handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome {
    /// The message was consumed.
    Done,
    /// Deliver it again. The delay grows each time.
    Retry,
    /// Deliver it again after this time, not earlier. If the broker does not support timed messages or refuses the
    /// delay, this consumer logs the error and holds the message itself until then.
    RetryAfter(Duration),
    /// Deliver it again after the broker's delay for this level.
    RetryAtLevel(i32),
    /// Put it into the dead-letter topic at once. A broadcasting member has none, and skips the message.
    Reject,
}

impl Outcome {
    /// [`Outcome::RetryAfter`].
    #[must_use]
    pub const fn retry_after(delay: Duration) -> Self {
        Self::RetryAfter(delay)
    }

    /// The delay that the handler has chosen, for a retry that does not go through the broker's delay levels. A level
    /// then has its default time.
    pub(super) fn chosen_delay(self) -> Option<Duration> {
        match self {
            Self::RetryAfter(delay) => Some(delay),
            Self::RetryAtLevel(level) => {
                let levels = DelayLevels::default();
                let ms = levels.delay_ms(level.clamp(1, levels.max_level()))?;
                Some(Duration::from_millis(ms as u64))
            }
            Self::Done | Self::Retry | Self::Reject => None,
        }
    }
}

/// Result of a message in an ordered handler.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OrderedOutcome {
    /// The message was consumed. The next one follows.
    Done,
    /// Suspend the queue for the time set in the builder, then deliver the message again.
    Suspend,
    /// As [`Suspend`](Self::Suspend), for this time.
    SuspendFor(Duration),
    /// As [`Suspend`](Self::Suspend), because of an error with this text. A handler's `Err` becomes this.
    Failed(String),
    /// Put the message into the dead-letter topic at once. The next one follows.
    Reject,
}

/// Results of the messages that one call of a handler got.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcomes {
    /// The same outcome for all messages.
    All(Outcome),
    /// One outcome for each message, in order. Messages without an outcome are delivered again.
    Each(Vec<Outcome>),
    /// All messages are delivered again, because of an error with this text. A handler's `Err` becomes this.
    Failed(String),
}

impl Outcomes {
    pub(crate) fn get(&self, index: usize) -> Outcome {
        match self {
            Self::All(outcome) => *outcome,
            Self::Each(each) => each.get(index).copied().unwrap_or(Outcome::Retry),
            Self::Failed(_) => Outcome::Retry,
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

impl<E: Display> From<Result<(), E>> for Outcomes {
    /// `Ok` means that the message was consumed. On `Err`, the error is logged, and the message is delivered again with
    /// the error's text attached.
    fn from(result: Result<(), E>) -> Self {
        FallibleOutcome(result).into()
    }
}

/// Wraps the result of a `try_run` handler, whose `Ok` value is an outcome. If `Result` itself had a second `From`
/// conversion, the compiler could not infer the type of a handler that only returns `Err`.
pub(super) struct FallibleOutcome<O, E>(pub(super) Result<O, E>);

impl<O: Into<Self>, E: Display> From<FallibleOutcome<O, E>> for Outcomes {
    fn from(FallibleOutcome(result): FallibleOutcome<O, E>) -> Self {
        result.map_or_else(|error| Self::Failed(text_of(error)), O::into)
    }
}

impl From<()> for OrderedOutcome {
    /// Means [`OrderedOutcome::Done`].
    fn from((): ()) -> Self {
        Self::Done
    }
}

impl<E: Display> From<Result<(), E>> for OrderedOutcome {
    /// `Ok` means that the message was consumed. An error is logged, and the queue is suspended.
    fn from(result: Result<(), E>) -> Self {
        FallibleOutcome(result).into()
    }
}

impl<O: Into<Self>, E: Display> From<FallibleOutcome<O, E>> for OrderedOutcome {
    fn from(FallibleOutcome(result): FallibleOutcome<O, E>) -> Self {
        result.map_or_else(|error| Self::Failed(text_of(error)), O::into)
    }
}

fn text_of(error: impl Display) -> String {
    // With `{:#}`, an `anyhow` error prints its causes too.
    format!("{error:#}")
}
