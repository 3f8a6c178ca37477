//! Converts the return value of a handler into an outcome for each message.
//!
//! The text of a returned error is attached to each message, as the reason for its retry or dead-lettering. A message
//! with a *decode error*, which comes from `Delivery::json`, is rejected, because no retry can cure it. It is retried
//! instead if it is consumed in order, since later ones would overtake it, or by a broadcasting member, which has no
//! dead letters and would lose it.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::header::error_text;

use super::outcome::{OrderedOutcome, Outcome, Outcomes};
use crate::message::delivery::Delivery;

/// Whether a consumer has dead letters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeadLetters {
    Kept,
    None,
}

struct DecodeError {
    /// Of the message in its batch.
    index: usize,
    reason: Arc<str>,
    is_inside_output: bool,
}

/// Call this while the handler's output still exists.
///
/// Downcasting cannot tell whether the handler has returned a decode error, because the handler may have wrapped it in
/// another type. Instead, the message and the error share an `Arc` that holds the reason. If the `Arc` still has two
/// references, the error is alive, and is assumed to be inside the output.
fn take_decode_errors(messages: &[Delivery]) -> Vec<DecodeError> {
    let decode_error_of = |(index, message): (usize, &Delivery)| {
        let reason = message.failure().take_decode_error()?;
        let is_inside_output = Arc::strong_count(&reason) > 1;
        Some(DecodeError {
            index,
            reason,
            is_inside_output,
        })
    };
    messages
        .iter()
        .enumerate()
        .filter_map(decode_error_of)
        .collect()
}

/// Attaches the handler's error to the messages. Returns the indexes of those whose decode error has caused it.
fn record_error(messages: &[Delivery], text: &str, decode_errors: Vec<DecodeError>) -> Vec<usize> {
    tracing::warn!(error = %error_text(text), "the handler failed");
    messages.iter().for_each(|message| message.explain(text));
    // A decode error caused the failure if the handler's error quotes it or wraps it.
    let mut undecodable = Vec::new();
    for DecodeError {
        index,
        reason,
        is_inside_output,
    } in decode_errors
    {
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
    }
    undecodable
}

pub(super) fn outcomes(
    messages: &[Delivery],
    output: impl Into<Outcomes>,
    dead_letters: DeadLetters,
) -> Outcomes {
    let decode_errors = take_decode_errors(messages);
    let outcomes = output.into();
    let Outcomes::Failed(text) = &outcomes else {
        return outcomes;
    };
    let mut undecodable = record_error(messages, text, decode_errors);
    undecodable.retain(|index| !messages[*index].is_in_order);
    if undecodable.is_empty() || dead_letters == DeadLetters::None {
        return outcomes;
    }
    tracing::warn!("no retry can decode that body: the message is rejected instead");
    let outcome = |index| match undecodable.contains(&index) {
        true => Outcome::Reject,
        false => Outcome::Retry,
    };
    Outcomes::Each((0..messages.len()).map(outcome).collect())
}

pub(super) fn ordered_outcome(
    message: Delivery,
    output: impl Into<OrderedOutcome>,
    suspend_time: Duration,
) -> Outcome {
    let messages = [message];
    let decode_errors = take_decode_errors(&messages);
    match output.into() {
        OrderedOutcome::Done => Outcome::Done,
        OrderedOutcome::Reject => Outcome::Reject,
        OrderedOutcome::SuspendFor(pause) => Outcome::RetryAfter(pause),
        OrderedOutcome::Suspend => Outcome::RetryAfter(suspend_time),
        OrderedOutcome::Failed(text) => {
            record_error(&messages, &text, decode_errors);
            Outcome::RetryAfter(suspend_time)
        }
    }
}
