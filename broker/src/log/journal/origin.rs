//! Each record that the broker makes of a waiting message names its origin. So the log itself says which delayed messages are
//! delivered and which transactions have ended, and none is done twice after a crash or a failover.
//!
//! The origin is a negative `preparedTransactionOffset`. Unlike a property, a producer cannot set that field, and a consumer
//! that sends a message on does not copy it. The message of a commit has the offset of its half message there, as in RocketMQ.

use minimq_protocol::message::MessageView;
use minimq_protocol::name;

use crate::state::Change;

/// Bits for the delay level.
const LEVEL_BITS: u32 = 16;

/// What a record was made for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It is a record of the journal.
    Journal,
    /// It delivers or moves the delayed message at this offset of a level's queue.
    Delayed { level: i32, offset: i64 },
    /// It delivers or moves the timer with this queue offset. Its mark is that of a delayed message of level 0.
    Timed(i64),
    /// It ends the transaction whose first half message has this queue offset.
    Ends(i64),
    /// It is a copy of that half message.
    Continues(i64),
}

impl Origin {
    /// The value of `preparedTransactionOffset`.
    pub(crate) fn mark(self) -> i64 {
        let (kind, value) = match self {
            Self::Journal => (0, 0),
            Self::Delayed { level, offset } => {
                debug_assert!((1..1 << LEVEL_BITS).contains(&level));
                (1, offset << LEVEL_BITS | i64::from(level))
            }
            Self::Timed(offset) => (1, offset << LEVEL_BITS),
            Self::Ends(first) => (2, first),
            Self::Continues(first) => (3, first),
        };
        !(value << 2 | kind)
    }

    pub(crate) fn of<B: AsRef<[u8]>>(record: &MessageView<B>) -> Option<Self> {
        Self::of_mark(record.prepared_transaction_offset())
    }

    pub(crate) fn of_mark(mark: i64) -> Option<Self> {
        let bits = !mark;
        let value = bits >> 2;
        (bits >= 0).then_some(match bits & 3 {
            0 => Self::Journal,
            1 if value.trailing_zeros() >= LEVEL_BITS => Self::Timed(value >> LEVEL_BITS),
            1 => Self::Delayed {
                level: (value & ((1 << LEVEL_BITS) - 1)) as i32,
                offset: value >> LEVEL_BITS,
            },
            2 => Self::Ends(value),
            _ => Self::Continues(value),
        })
    }

    /// The progress that a record with this origin stands for, at its place in a queue.
    pub(crate) fn progress(self, topic: &str, queue_offset: i64) -> Option<Change> {
        match self {
            // No transaction begins with a copy. Saying so keeps the ended ones in few ranges.
            Self::Continues(_) if topic == name::TRANS_HALF_TOPIC => {
                Some(Change::Ended(queue_offset..queue_offset + 1))
            }
            _ => self.done(),
        }
    }

    /// The change by which the message that this origin names no longer waits.
    pub(crate) fn done(self) -> Option<Change> {
        match self {
            Self::Delayed { level, offset } => Some(Change::Delivered {
                level,
                next: offset + 1,
            }),
            Self::Timed(offset) => Some(Change::timer_done(offset)),
            Self::Ends(first) => Some(Change::Ended(first..first + 1)),
            Self::Continues(_) | Self::Journal => None,
        }
    }
}

/// The queue offset of the half message with which the transaction of this half message began.
pub(crate) fn first_half(half: &MessageView) -> i64 {
    match Origin::of(half) {
        Some(Origin::Continues(first)) => first,
        _ => half.queue_offset(),
    }
}

/// Whether a broker has written this record for its journal.
pub(crate) fn is_journal_record<B: AsRef<[u8]>>(record: &MessageView<B>) -> bool {
    record.topic() == name::JOURNAL_TOPIC && Origin::of(record) == Some(Origin::Journal)
}
