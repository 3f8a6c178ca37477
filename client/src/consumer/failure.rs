//! Turns what a handler has returned into outcomes, and notes the text of its error in the messages.

use std::sync::Arc;

use super::outcome::{CONVERTED, OrderedOutcome, Outcome, Outcomes};
use crate::Delivery;

/// Converts what a handler has returned for these messages. Also returns those whose decoding is the error.
fn convert<O>(messages: &[Delivery], output: impl Into<O>) -> (O, Vec<usize>) {
    // Errors of any type may wrap that of the decoding. If it still exists, the handler has returned it, and not dealt with it.
    let reason = |(at, message): (usize, &Delivery)| {
        let reason = message.failure().take_undecodable()?;
        Some((at, Arc::strong_count(&reason) > 1, reason))
    };
    let reasons: Vec<_> = messages.iter().enumerate().filter_map(reason).collect();
    CONVERTED.set(None);
    let outcome = output.into();
    let Some(text) = CONVERTED.take() else {
        return (outcome, Vec::new());
    };
    messages.iter().for_each(|message| message.explain(&text));
    let mut undecodable = Vec::new();
    for (at, is_returned, reason) in reasons {
        if text.contains(&*reason) {
            undecodable.push(at);
        } else if is_returned {
            messages[at].explain(format_args!("{text}: {reason}"));
            undecodable.push(at);
        }
    }
    if !undecodable.is_empty() {
        for at in (0..messages.len()).filter(|at| !undecodable.contains(at)) {
            messages[at].explain(format_args!(
                "another message of its batch has failed: {text}"
            ));
        }
        tracing::warn!("no retry can decode that body: the message is rejected instead");
    }
    (outcome, undecodable)
}

/// The outcomes of a concurrent handler. No retry can help a body that cannot be decoded, so it is rejected.
pub(super) fn outcomes(messages: &[Delivery], output: impl Into<Outcomes>) -> Outcomes {
    let (outcomes, undecodable): (Outcomes, _) = convert(messages, output);
    if undecodable.is_empty() {
        return outcomes;
    }
    let outcome = |at| match undecodable.contains(&at) {
        true => Outcome::Reject,
        false => outcomes.of(at),
    };
    Outcomes::Each((0..messages.len()).map(outcome).collect())
}

/// The same for an ordered handler.
pub(super) fn ordered_outcome(
    message: Delivery,
    output: impl Into<OrderedOutcome>,
) -> OrderedOutcome {
    match convert(&[message], output) {
        (outcome, undecodable) if undecodable.is_empty() => outcome,
        _ => OrderedOutcome::reject(),
    }
}
