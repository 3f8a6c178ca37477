//! Finds out whether a consumer group has failed to consume a message. The group's offset advances past a failed
//! message too, so this searches the retry, delay and dead-letter topics for copies of it.

use minimq_client::Delivery;
use minimq_client::admin::{MessageTrack, TrackState};
use minimq_protocol::name;
use minimq_protocol::properties::name as property;

use crate::connection::context::Context;

/// What became of a message that a group has sent back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FailureOutcome {
    /// The message was redelivered, or waits for redelivery.
    Retried,
    DeadLetter,
}

/// `None` if no copy shows that the group of `track` has failed on the message.
pub(crate) async fn failure_outcome(
    cx: &Context,
    message: &Delivery,
    track: &MessageTrack,
) -> Option<FailureOutcome> {
    if track.state == TrackState::ConsumedButFiltered {
        return None;
    }
    let (id, record) = (message.id(), message.record());
    // The highest retry count among the message's later copies in `topic`. `RETRY_TOPIC` holds a copy's original topic.
    // All groups share the delay and timer topics, so there `real_topic` selects the copies bound for this group.
    let max_retries_in = async |topic: &str, real_topic: Option<&str>| {
        // Most groups have no dead letters, and so no such topic.
        let copies = cx
            .admin
            .copies_by_unique_id(topic, &id)
            .await
            .unwrap_or_default();
        let later_copies = copies.iter().filter(|copy| {
            copy.record().reconsume_times() > record.reconsume_times()
                && copy.property(property::RETRY_TOPIC)
                    == Some(
                        message
                            .property(property::RETRY_TOPIC)
                            .unwrap_or(record.topic()),
                    )
                && real_topic.is_none_or(|real| copy.property(property::REAL_TOPIC) == Some(real))
        });
        later_copies
            .map(|copy| copy.record().reconsume_times())
            .max()
    };
    let retry_topic = name::retry_topic(&track.group);
    let dead_letter_retries = max_retries_in(&name::dlq_topic(&track.group), None).await;
    for (topic, real_topic) in [
        (&*retry_topic, None),
        (name::SCHEDULE_TOPIC, Some(&*retry_topic)),
        (name::TIMER_TOPIC, Some(&*retry_topic)),
    ] {
        // A replayed dead letter has a retry copy with the same count, hence `>=`.
        if max_retries_in(topic, real_topic)
            .await
            .is_some_and(|copy| Some(copy) >= dead_letter_retries)
        {
            return Some(FailureOutcome::Retried);
        }
    }
    dead_letter_retries.map(|_| FailureOutcome::DeadLetter)
}
