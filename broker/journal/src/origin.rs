//! The *origin* of a record says why the broker itself has written it.
//!
//! When the broker delivers a waiting message, or moves it to keep it waiting, it appends a copy to the log. The copy's
//! origin identifies the original record.
//!
//! The origin is stored as a negative number in the record's field `preparedTransactionOffset`. Unlike a property, that
//! field cannot be set by a producer, and is not copied when a consumer republishes a message. Non-negative values keep
//! RocketMQ's meaning: a committed transactional message has the offset of its half message there.

use minimq_protocol::message::MessageView;
use minimq_protocol::name;

use crate::change::Change;

/// In the origin of a delayed message, this many low bits of the value hold the level.
const LEVEL_BITS: u32 = 16;

/// Why the broker wrote a record. A transaction is identified by the queue offset of its original half message, even
/// after that message has been moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Journal,
    /// Delivers or moves the delayed message at this offset of a level's queue.
    Delayed {
        level: i32,
        offset: i64,
    },
    /// Delivers or moves the timer with this queue offset. Encoded like a delayed message of level 0.
    Timed(i64),
    /// Ends this transaction.
    EndsTransaction(i64),
    /// A copy of the half message of this transaction, which is still open.
    ContinuesTransaction(i64),
    /// Moves the dead letter at this offset of the record's own queue.
    MovedLetter(i64),
}

impl Origin {
    /// The value of `preparedTransactionOffset`: the kind in the two lowest bits and the value above them, all inverted
    /// to make the number negative.
    pub fn encode(self) -> i64 {
        let (kind, value) = match self {
            Self::Journal => (0, 0),
            Self::MovedLetter(offset) => (0, offset + 1),
            Self::Delayed { level, offset } => {
                debug_assert!((1..1 << LEVEL_BITS).contains(&level));
                (1, offset << LEVEL_BITS | i64::from(level))
            }
            Self::Timed(offset) => (1, offset << LEVEL_BITS),
            Self::EndsTransaction(id) => (2, id),
            Self::ContinuesTransaction(id) => (3, id),
        };
        !(value << 2 | kind)
    }

    pub fn of<B: AsRef<[u8]>>(record: &MessageView<B>) -> Option<Self> {
        Self::decode(record.prepared_transaction_offset())
    }

    /// Reverses `encode`. `None` for a non-negative number, which ordinary messages have.
    pub fn decode(encoded: i64) -> Option<Self> {
        let bits = !encoded;
        let value = bits >> 2;
        (bits >= 0).then_some(match bits & 3 {
            0 if value == 0 => Self::Journal,
            0 => Self::MovedLetter(value - 1),
            // Level 0 means a timer.
            1 if value.trailing_zeros() >= LEVEL_BITS => Self::Timed(value >> LEVEL_BITS),
            1 => Self::Delayed {
                level: (value & ((1 << LEVEL_BITS) - 1)) as i32,
                offset: value >> LEVEL_BITS,
            },
            2 => Self::EndsTransaction(value),
            _ => Self::ContinuesTransaction(value),
        })
    }

    /// The change of the tables that a record with this origin implies. The record is stored in `topic` at
    /// `queue_offset`.
    pub fn implied_change(self, topic: &str, queue_offset: i64) -> Option<Change> {
        match self {
            // A copied half message takes up a queue offset that identifies no transaction. Mark that offset as ended
            // too. Ended transactions are stored as ranges of offsets, and the unmarked offset would keep two ranges
            // apart for ever.
            Self::ContinuesTransaction(_) if topic == name::TRANS_HALF_TOPIC => {
                Some(Change::TransactionsEnded(queue_offset..queue_offset + 1))
            }
            Self::MovedLetter(offset) => Some(Change::letters_moved(topic, offset + 1)),
            _ => self.completion(),
        }
    }

    /// The change that marks the original message as done, if that does not depend on the copy.
    pub fn completion(self) -> Option<Change> {
        match self {
            Self::Delayed { level, offset } => Some(Change::Delivered {
                level,
                next: offset + 1,
            }),
            Self::Timed(offset) => Some(Change::timer_done(offset)),
            Self::EndsTransaction(id) => Some(Change::TransactionsEnded(id..id + 1)),
            Self::ContinuesTransaction(_) | Self::MovedLetter(_) | Self::Journal => None,
        }
    }
}

/// The queue offset that identifies the transaction of `half`. If `half` is a copy, this is the offset of the original
/// half message.
pub fn first_half_offset(half: &MessageView) -> i64 {
    match Origin::of(half) {
        Some(Origin::ContinuesTransaction(first)) => first,
        _ => half.queue_offset(),
    }
}

/// Whether a broker has written this record for its journal.
pub fn is_journal_record<B: AsRef<[u8]>>(record: &MessageView<B>) -> bool {
    record.topic() == name::JOURNAL_TOPIC && Origin::of(record) == Some(Origin::Journal)
}
