//! Finds out whether a consumer group has failed to consume a message. The group's offset does not tell, because it
//! advances past a failed message too.
//!
//! Each failure leaves a copy of the message, with the same id. The copy waits in the delay or timer topic, and then
//! moves to the group's retry topic. After the last attempt, it goes to the group's dead-letter topic instead. These
//! four topics are searched by the id, and the newest copy decides the outcome. The retry count cannot decide, because
//! a replayed dead letter starts again at 0.

use minimq_client::Delivery;
use minimq_client::admin::{MessageTrack, TrackState};
use minimq_protocol::message::properties::name as property;
use minimq_protocol::name;

use crate::connection::context::Context;

/// What became of a message that a group has failed to consume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureOutcome {
    /// The message was redelivered, or waits for redelivery.
    Retried,
    DeadLetter,
}

/// Returns `None` if there is no sign that `track.group` has failed on the message.
pub async fn failure_outcome(
    cx: &Context,
    message: &Delivery,
    track: &MessageTrack,
) -> Option<FailureOutcome> {
    if track.state == TrackState::ConsumedButFiltered {
        return None;
    }
    let (id, record) = (message.id(), message.record());
    // The `storing_order` of the newest copy in `topic` that was stored after the message. All groups share the delay
    // and timer topics. There, `destination` is this group's retry topic, and only copies bound for it count.
    let newest_in = async |topic: &str, destination: Option<&str>| {
        // An error counts as no copies, since the topic may not exist: most groups have no dead-letter topic.
        let copies = cx
            .admin
            .copies_by_unique_id(topic, &id)
            .await
            .unwrap_or_default();
        // `RETRY_TOPIC` holds a copy's original topic, and `REAL_TOPIC` the topic that it goes to after its delay.
        let original_topic = message
            .property(property::RETRY_TOPIC)
            .unwrap_or(record.topic());
        let later_copies = copies.iter().filter(|copy| {
            storing_order(copy) > storing_order(message)
                && copy.property(property::RETRY_TOPIC) == Some(original_topic)
                && destination.is_none_or(|real| copy.property(property::REAL_TOPIC) == Some(real))
        });
        later_copies.map(storing_order).max()
    };
    let retry_topic = name::retry_topic(&track.group);
    let newest_dead_letter = newest_in(&name::dlq_topic(&track.group), None).await;
    for (topic, destination) in [
        (&*retry_topic, None),
        (name::SCHEDULE_TOPIC, Some(&*retry_topic)),
        (name::TIMER_TOPIC, Some(&*retry_topic)),
    ] {
        // If a retry is newer than the dead letter, the dead letter has been replayed.
        if newest_in(topic, destination).await > newest_dead_letter {
            return Some(FailureOutcome::Retried);
        }
    }
    newest_dead_letter.map(|_| FailureOutcome::DeadLetter)
}

fn storing_order(copy: &Delivery) -> (i64, i64) {
    let record = copy.record();
    (record.store_timestamp(), record.physical_offset())
}
