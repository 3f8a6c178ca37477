//! The outcomes that a handler returns, and their conversions from `()` and `Result`.

use std::cell::Cell;
use std::fmt::Display;
use std::time::Duration;

use minimq_protocol::header::error_text;

thread_local! {
    /// The text of the last handler error that was converted to an outcome on this thread. A `From` impl can return
    /// only the outcome, and adding the text to the public outcome types would break the API.
    pub(super) static CONVERTED: Cell<Option<String>> = const { Cell::new(None) };
}

fn record_error(error: &dyn Display) {
    // With `{:#}`, an `anyhow` error prints its causes too.
    let text = format!("{error:#}");
    tracing::warn!(error = %error_text(&text), "the handler failed");
    CONVERTED.set(Some(text));
}

/// Result of a message in a concurrent handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The message was consumed.
    Done,
    /// Deliver it again. The delay grows each time.
    Retry,
    /// Deliver it again after the broker's delay for this level. For any other delay, see [`Outcome::retry_after`].
    RetryAtLevel(i32),
    /// Put it into the dead-letter topic at once.
    Reject,
}

/// A new `Outcome` variant would break exhaustive matches, so a custom delay is encoded as
/// `RetryAtLevel(i32::MIN + code)`. A `code` below this constant is a number of milliseconds. For a longer delay,
/// `code` is this constant plus the number of seconds.
const SECONDS_CODE_BASE: u128 = 1 << 29;

impl Outcome {
    /// Delivers the message again after `delay`, not earlier. This counts as an attempt, as any retry does. If the
    /// broker does not support timed messages or refuses the delay, this consumer logs the error and holds the message
    /// itself until then.
    #[must_use]
    pub fn retry_after(delay: Duration) -> Self {
        let code = match delay.as_nanos().div_ceil(1_000_000) {
            ms if ms < SECONDS_CODE_BASE => ms,
            ms => SECONDS_CODE_BASE + ms.div_ceil(1000).min(SECONDS_CODE_BASE - 1),
        };
        Self::RetryAtLevel(i32::MIN + code as i32)
    }

    /// The time that [`Outcome::retry_after`] was given.
    pub(crate) fn delay(self) -> Option<Duration> {
        let Self::RetryAtLevel(level) = self else {
            return None;
        };
        // A code of `2 * SECONDS_CODE_BASE` or more is an ordinary delay level.
        match u128::from(level.abs_diff(i32::MIN)) {
            ms if ms < SECONDS_CODE_BASE => Some(Duration::from_millis(ms as u64)),
            code if code < 2 * SECONDS_CODE_BASE => {
                Some(Duration::from_secs((code - SECONDS_CODE_BASE) as u64))
            }
            _ => None,
        }
    }

    /// The delay level to request when the message is returned to the broker. 0 lets the broker choose, and -1 makes
    /// the message a dead letter. `None` if the message was consumed.
    pub(crate) fn send_back_level(self) -> Option<i32> {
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

impl OrderedOutcome {
    /// Put the message into the dead-letter topic at once. The next one follows.
    #[must_use]
    pub const fn reject() -> Self {
        // A new variant would break exhaustive matches, so an impossibly long duration serves as a sentinel.
        Self::SuspendFor(Duration::new(u64::MAX, 1))
    }

    pub(super) fn into_outcome(self, suspend_time: Duration) -> Outcome {
        match self {
            Self::Done => Outcome::Done,
            rejected if rejected == Self::reject() => Outcome::Reject,
            Self::Suspend => Outcome::retry_after(suspend_time),
            Self::SuspendFor(pause) => Outcome::retry_after(pause),
        }
    }
}

/// Results of the messages that one call of a handler got.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcomes {
    /// The same outcome for all messages.
    All(Outcome),
    /// One outcome for each message, in order. Messages without an outcome are delivered again.
    Each(Vec<Outcome>),
}

impl Outcomes {
    pub(crate) fn get(&self, index: usize) -> Outcome {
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
        result.map(O::into).unwrap_or_else(|error| {
            record_error(&error);
            Self::All(Outcome::Retry)
        })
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
        result.map(O::into).unwrap_or_else(|error| {
            record_error(&error);
            Self::Suspend
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delay_is_kept_or_rounded_up_and_is_no_level() {
        let (ms, days) = (Duration::from_millis, |days: u64| {
            Duration::from_secs(days * 86_400)
        });
        for (given, kept) in [
            (ms(0), ms(0)),
            (Duration::from_micros(1_001), ms(2)),
            (days(6), days(6)),
            (days(300) - ms(1), days(300)),
        ] {
            assert_eq!(Outcome::retry_after(given).delay(), Some(kept));
        }
        assert!(Outcome::retry_after(Duration::MAX).delay() > Some(days(3_650)));
        for level in [-1, 0, 3, i32::MAX] {
            assert_eq!(Outcome::RetryAtLevel(level).delay(), None);
        }
    }
}
