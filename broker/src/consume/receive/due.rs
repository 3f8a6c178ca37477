//! When a pending message can be delivered.
//!
//! The journal stores a run's `Due` as one number, `due_ms`. `At` is stored as its time, which is positive, and
//! `AfterPredecessors` as 0. `Parked` is stored as a negative number: the bitwise complement of its `TopicHash`.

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
    /// As soon as no earlier message of the same message group is pending.
    AfterPredecessors,
    /// When the group next receives from the topic with this hash.
    ///
    /// A consumer that receives directly from the retry topic gets the message at once, because the negative stored
    /// value reads as a time in the past.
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

/// The deliverable runs of a retry queue, each with its first queue offset: first those parked for `topic`, then the
/// unparked runs that are due before `now_ms`.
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
