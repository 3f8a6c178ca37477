//! Converts the return value of a handler into an outcome for each message.
//!
//! The text of a returned error is attached to each message, as the reason for its retry or dead-lettering. A message
//! with a *decode error*, which comes from `Delivery::json`, is rejected, because no retry can cure it.

use std::sync::Arc;

use super::outcome::{CONVERTED, OrderedOutcome, Outcome, Outcomes};
use crate::Delivery;

/// Returns the outcome, and the indexes of the messages whose decode error made the handler fail.
fn convert_and_record_error<O>(messages: &[Delivery], output: impl Into<O>) -> (O, Vec<usize>) {
    // Find out whether the handler has returned a decode error. Downcasting cannot tell, because the handler may have
    // wrapped the error in another type. Instead, the message and the error share an `Arc` that holds the reason. If
    // the `Arc` still has two references, the error is alive, and is assumed to be inside `output`. Check this before
    // `output.into()` drops the error.
    let decode_error_of = |(index, message): (usize, &Delivery)| {
        let reason = message.failure().take_decode_error()?;
        let is_inside_output = Arc::strong_count(&reason) > 1;
        Some((index, is_inside_output, reason))
    };
    let decode_errors: Vec<_> = messages
        .iter()
        .enumerate()
        .filter_map(decode_error_of)
        .collect();
    // The conversion of an `Err` leaves the error's text in `CONVERTED`.
    CONVERTED.set(None);
    let outcome = output.into();
    let Some(text) = CONVERTED.take() else {
        return (outcome, Vec::new());
    };
    messages.iter().for_each(|message| message.explain(&text));
    // A decode error caused the failure if the handler's error quotes it or wraps it.
    let mut undecodable = Vec::new();
    for (index, is_inside_output, reason) in decode_errors {
        if text.contains(&*reason) {
            undecodable.push(index);
        } else if is_inside_output {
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

pub(super) fn outcomes(messages: &[Delivery], output: impl Into<Outcomes>) -> Outcomes {
    let (outcomes, undecodable): (Outcomes, _) = convert_and_record_error(messages, output);
    if undecodable.is_empty() {
        return outcomes;
    }
    let outcome = |index| match undecodable.contains(&index) {
        true => Outcome::Reject,
        false => outcomes.get(index),
    };
    Outcomes::Each((0..messages.len()).map(outcome).collect())
}

pub(super) fn ordered_outcome(
    message: Delivery,
    output: impl Into<OrderedOutcome>,
) -> OrderedOutcome {
    match convert_and_record_error(&[message], output) {
        (outcome, undecodable) if undecodable.is_empty() => outcome,
        _ => OrderedOutcome::reject(),
    }
}
