//! What a pending message waits for. The journal stores that as one number, the due time of its run.

use sha2::{Digest, Sha256};

use crate::state::{Queue, Run};

/// Stands for a topic. The journal stores it, so it must be the same in every release.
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
    InTurn,
    /// When the worker of this topic asks. It is stored as a time before 1970, so the message is also due for a consumer that
    /// names the retry topic itself.
    Parked(TopicHash),
}

impl Due {
    pub(super) fn from_stored(due_ms: i64) -> Self {
        match due_ms {
            ..0 => Self::Parked(TopicHash(!due_ms)),
            0 => Self::InTurn,
            1.. => Self::At(due_ms),
        }
    }

    pub(super) fn to_stored(self) -> i64 {
        match self {
            Self::At(ms) => ms,
            Self::InTurn => 0,
            Self::Parked(TopicHash(hash)) => !hash,
        }
    }
}

/// The runs of a retry queue that are parked for this topic, and then those that are due for any topic.
pub(super) fn due_retries(
    queue: &Queue,
    topic: TopicHash,
    now_ms: i64,
) -> impl Iterator<Item = (i64, Run)> {
    let parked = Due::Parked(topic).to_stored();
    let in_turn = Due::InTurn.to_stored();
    queue
        .due_within(parked..parked + 1)
        .chain(queue.due_within(in_turn..now_ms.max(in_turn)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_due_times_are_stable() {
        for (due, stored) in [
            // The SHA-256 of "abc" begins with these seven bytes.
            (Due::Parked(TopicHash::of("abc")), !0x00ba_7816_bf8f_01cf),
            (Due::InTurn, 0),
            (Due::At(7), 7),
        ] {
            assert_eq!(due.to_stored(), stored);
            assert_eq!(Due::from_stored(stored), due);
        }
    }
}
