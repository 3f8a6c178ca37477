//! Converts the return value of an application's handler into an outcome (done, retry or reject) for each message. The
//! text of a returned error is recorded in the messages, for their retries and dead letters.

use std::sync::Arc;

use super::outcome::{CONVERTED, OrderedOutcome, Outcome, Outcomes};
use crate::Delivery;

/// Converts the handler's `output`. Also returns the indexes of the messages whose decode error (from `Delivery::json`)
/// the handler has returned.
fn convert<O>(messages: &[Delivery], output: impl Into<O>) -> (O, Vec<usize>) {
    // Collect (index, is_returned, reason) for each message that failed to decode. The handler may have wrapped the
    // decode error in any other type, so it cannot be found by downcasting. But the error shares the `Arc` of its
    // reason: a second reference shows that it is still alive, and so was returned rather than handled.
    let decode_error_of = |(index, message): (usize, &Delivery)| {
        let reason = message.failure().take_decode_error()?;
        Some((index, Arc::strong_count(&reason) > 1, reason))
    };
    let reasons: Vec<_> = messages
        .iter()
        .enumerate()
        .filter_map(decode_error_of)
        .collect();
    // If `output` is an error, the conversion leaves its text in this thread-local.
    CONVERTED.set(None);
    let outcome = output.into();
    let Some(text) = CONVERTED.take() else {
        return (outcome, Vec::new());
    };
    // `explain` records the text for the message's retry or dead letter.
    messages.iter().for_each(|message| message.explain(&text));
    // A decode error caused the failure if the handler's error quotes it or still owns it.
    let mut undecodable = Vec::new();
    for (index, is_returned, reason) in reasons {
        if text.contains(&*reason) {
            undecodable.push(index);
        } else if is_returned {
            messages[index].explain(format_args!("{text}: {reason}"));
            undecodable.push(index);
        }
    }
    if !undecodable.is_empty() {
        for index in (0..messages.len()).filter(|index| !undecodable.contains(index)) {
            messages[index].explain(format_args!(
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
    let outcome = |index| match undecodable.contains(&index) {
        true => Outcome::Reject,
        false => outcomes.get(index),
    };
    Outcomes::Each((0..messages.len()).map(outcome).collect())
}

/// The outcome of an ordered handler. A message whose body cannot be decoded is rejected.
pub(super) fn ordered_outcome(
    message: Delivery,
    output: impl Into<OrderedOutcome>,
) -> OrderedOutcome {
    match convert(&[message], output) {
        (outcome, undecodable) if undecodable.is_empty() => outcome,
        _ => OrderedOutcome::reject(),
    }
}
