//! When a pending (unacknowledged) message of a POP group can be delivered. The journal stores this condition as one
//! number, `due_ms`, for each `PendingRun` (a range of consecutive pending messages): positive for a time, 0 for ordering, and
//! negative for a topic.

use sha2::{Digest, Sha256};

use crate::state::{InFlightQueue, PendingRun};

/// A 56-bit hash of a topic's name. The journal stores it, so it must be the same in every release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TopicHash(i64);

impl TopicHash {
    pub(super) fn of(topic: &str) -> Self {
        let [a, b, c, d, e, f, g, ..] = <[u8; 32]>::from(Sha256::digest(topic));
        Self(i64::from_be_bytes([0, a, b, c, d, e, f, g]))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Due {
    /// After this time, in ms since 1970.
    At(i64),
    /// As soon as no earlier message of its message group is pending.
    AfterPredecessors,
    /// The message is in the group's shared retry topic, and is reserved for the worker of its original topic, which
    /// has this hash. The stored value is a time before 1970, so the message is also due for a consumer that receives
    /// from the retry topic directly.
    Parked(TopicHash),
}

impl Due {
    pub(super) fn from_stored(due_ms: i64) -> Self {
        match due_ms {
            ..0 => Self::Parked(TopicHash(!due_ms)),
            0 => Self::AfterPredecessors,
            1.. => Self::At(due_ms),
        }
    }

    pub(super) fn to_stored(self) -> i64 {
        match self {
            Self::At(ms) => ms,
            Self::AfterPredecessors => 0,
            Self::Parked(TopicHash(hash)) => !hash,
        }
    }
}

/// The runs of a retry queue that are parked for this topic, and then those that are due for any topic.
pub(super) fn due_retries(
    queue: &InFlightQueue,
    topic: TopicHash,
    now_ms: i64,
) -> impl Iterator<Item = (i64, PendingRun)> {
    let parked = Due::Parked(topic).to_stored();
    let after_predecessors = Due::AfterPredecessors.to_stored();
    queue
        .due_within(parked..parked + 1)
        .chain(queue.due_within(after_predecessors..now_ms.max(after_predecessors)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_due_times_are_stable() {
        for (due, stored) in [
            // The SHA-256 of "abc" begins with these seven bytes.
            (Due::Parked(TopicHash::of("abc")), !0x00ba_7816_bf8f_01cf),
            (Due::AfterPredecessors, 0),
            (Due::At(7), 7),
        ] {
            assert_eq!(due.to_stored(), stored);
            assert_eq!(Due::from_stored(stored), due);
        }
    }
}
