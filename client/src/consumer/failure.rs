//! Why a handler has failed on a message. The text travels with the retry and the dead letter.

use std::fmt::Display;
use std::sync::Arc;

use parking_lot::Mutex;

use super::outcome::{CONVERTED, OrderedOutcome, Outcome, Outcomes};

/// What the clones of a delivery share about the running call of a handler.
#[derive(Debug, Default)]
pub(crate) struct Failure(Mutex<Notes>);

// Programs pass deliveries to `catch_unwind`. A note is replaced whole, so a panic leaves none half written.
impl std::panic::RefUnwindSafe for Failure {}

#[derive(Debug, Default)]
struct Notes {
    text: Option<String>,
    /// Why the body could not be decoded. The error has a clone of this.
    undecodable: Option<Arc<str>>,
}

impl Failure {
    pub(crate) fn text(&self) -> Option<String> {
        self.0.lock().text.clone()
    }

    pub(crate) fn set(&self, text: impl Display) {
        self.0.lock().text = Some(text.to_string());
    }

    #[cfg(feature = "json")]
    pub(crate) fn cannot_decode(&self, reason: Arc<str>) {
        self.0.lock().undecodable = Some(reason);
    }

    pub(super) fn clear(&self) {
        *self.0.lock() = Notes::default();
    }
}

/// Converts what a handler has returned for these messages. Also returns those whose decoding is the error.
fn convert<O>(failures: &[Arc<Failure>], output: impl Into<O>) -> (O, Vec<usize>) {
    // Errors of any type may wrap that of the decoding. If it still exists, the handler has returned it, and not dealt with it.
    let reason = |(at, failure): (usize, &Arc<Failure>)| {
        let reason = failure.0.lock().undecodable.take()?;
        Some((at, Arc::strong_count(&reason) > 1, reason))
    };
    let reasons: Vec<_> = failures.iter().enumerate().filter_map(reason).collect();
    CONVERTED.set(None);
    let outcome = output.into();
    let Some(text) = CONVERTED.take() else {
        return (outcome, Vec::new());
    };
    failures.iter().for_each(|failure| failure.set(&text));
    let mut undecodable = Vec::new();
    for (at, is_returned, reason) in reasons {
        if text.contains(&*reason) {
            undecodable.push(at);
        } else if is_returned {
            failures[at].set(format_args!("{text}: {reason}"));
            undecodable.push(at);
        }
    }
    if !undecodable.is_empty() {
        for at in (0..failures.len()).filter(|at| !undecodable.contains(at)) {
            failures[at].set(format_args!(
                "another message of its batch has failed: {text}"
            ));
        }
        tracing::warn!("no retry can decode that body: the message is rejected instead");
    }
    (outcome, undecodable)
}

/// The outcomes of a concurrent handler. No retry can help a body that cannot be decoded, so it is rejected.
pub(super) fn outcomes(failures: &[Arc<Failure>], output: impl Into<Outcomes>) -> Outcomes {
    let (outcomes, undecodable): (Outcomes, _) = convert(failures, output);
    if undecodable.is_empty() {
        return outcomes;
    }
    let outcome = |at| match undecodable.contains(&at) {
        true => Outcome::Reject,
        false => outcomes.of(at),
    };
    Outcomes::Each((0..failures.len()).map(outcome).collect())
}

/// The same for an ordered handler.
pub(super) fn ordered_outcome(
    failure: Arc<Failure>,
    output: impl Into<OrderedOutcome>,
) -> OrderedOutcome {
    match convert(&[failure], output) {
        (outcome, undecodable) if undecodable.is_empty() => outcome,
        _ => OrderedOutcome::reject(),
    }
}
