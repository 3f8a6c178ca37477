//! Whether a group has failed on a message. Its offset passes such a message too, so only the copies tell.

use minimq_client::Delivery;
use minimq_client::admin::{MessageTrack, TrackState};
use minimq_protocol::name;
use minimq_protocol::properties::name as property;

use crate::connection::context::Context;

/// What became of a message that a group has sent back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failed {
    /// The group gets it again, or has got it again.
    Retried,
    DeadLetter,
}

pub(crate) async fn failed(
    cx: &Context,
    message: &Delivery,
    track: &MessageTrack,
) -> Option<Failed> {
    if track.state == TrackState::ConsumedButFiltered {
        return None;
    }
    let (id, record) = (message.id(), message.record());
    // How often the latest copy in a topic has failed.
    let latest = async |topic: &str, real_topic: Option<&str>| {
        // Most groups have no dead letters, and so no such topic.
        let copies = cx
            .admin
            .copies_by_unique_id(topic, &id)
            .await
            .unwrap_or_default();
        let own = copies.iter().filter(|copy| {
            copy.record().reconsume_times() > record.reconsume_times()
                && copy.property(property::RETRY_TOPIC)
                    == Some(
                        message
                            .property(property::RETRY_TOPIC)
                            .unwrap_or(record.topic()),
                    )
                && real_topic.is_none_or(|real| copy.property(property::REAL_TOPIC) == Some(real))
        });
        own.map(|copy| copy.record().reconsume_times()).max()
    };
    let retries = name::retry_topic(&track.group);
    let dead = latest(&name::dlq_topic(&track.group), None).await;
    for (topic, real_topic) in [
        (&*retries, None),
        (name::SCHEDULE_TOPIC, Some(&*retries)),
        (name::TIMER_TOPIC, Some(&*retries)),
    ] {
        // A dead letter that was sent again has a copy with as many attempts.
        if latest(topic, real_topic)
            .await
            .is_some_and(|copy| Some(copy) >= dead)
        {
            return Some(Failed::Retried);
        }
    }
    dead.map(|_| Failed::DeadLetter)
}
