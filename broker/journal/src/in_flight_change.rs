//! Changes of a group's state in a queue under POP consumption. That state is a *cursor*, the first offset that has not
//! been read, and the *pending* messages below it, which await an acknowledgement or a delivery.

use std::ops::Range;

/// Whether it is a message's own fault if its last delivery ends without a word from the consumer. Another message may
/// have killed or hung that consumer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Blame {
    /// The consumer may have had other messages too.
    #[default]
    Shared,
    /// The message was delivered for a trial, which the consumer has yet to begin.
    TrialPending,
    /// The consumer had only this message.
    Sole,
    /// A push consumer has put the message off, which is how some report a failure.
    Reported,
    /// The delivery was no trial, and has not counted as an attempt.
    GivenBack,
}

impl Blame {
    /// A message that is given back during its trial needs another one.
    #[must_use]
    pub fn given_back(self) -> Self {
        match self {
            Self::TrialPending | Self::Sole => Self::Shared,
            Self::Shared | Self::Reported | Self::GivenBack => Self::GivenBack,
        }
    }
}

/// Consecutive pending messages with the same state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingRun {
    pub len: u32,
    /// The number of delivery attempts counted so far.
    pub attempts: u32,
    /// For ordered consumption, a hash of the message group; otherwise 0. An ordered run has exactly one message.
    pub group_hash: u32,
    /// The consumer for which the broker renews the invisible time; 0 for none. Not persisted.
    pub holder: u32,
    /// The broker's number for the name of the consumer that got the last delivery; 0 for none. Not persisted.
    pub recipient: u32,
    /// Not persisted, so a new master blames no message.
    pub blame: Blame,
    /// The time that valid receipt handles carry, which is that of the last delivery, even after a renewal. 0 if none
    /// is valid: before the first delivery, and after a retry.
    pub delivered_ms: i64,
    /// The run may be delivered after this time.
    pub due_ms: i64,
}

impl PendingRun {
    pub fn was_delivered(&self) -> bool {
        self.delivered_ms != 0 || self.attempts > 0
    }

    /// Whether the consumer has reported a failure, so that no handler has the messages until they are due.
    pub fn waits_for_retry(&self) -> bool {
        self.attempts > 0 && (self.delivered_ms == 0 || self.blame == Blame::Reported)
    }

    /// Whether a consumer has got the messages, and has neither reported a failure nor given them back. Its time may
    /// have run out.
    pub fn is_with_consumer(&self) -> bool {
        self.attempts > 0 && !self.waits_for_retry() && self.blame != Blame::GivenBack
    }

    /// Builds the step that sets a new due time for `offsets`, a part of this run, keeping their attempts and holder.
    pub fn reschedule_step(&self, offsets: Range<i64>, due_ms: i64) -> Step {
        Step::Delay {
            offsets,
            due_ms,
            attempts: self.attempts,
            holder: self.holder,
        }
    }
}

/// An idempotent change of a queue's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Forgets what is pending, and sets the cursor.
    Reset(i64),
    /// Moves the cursor forwards.
    Advance(i64),
    /// Makes the run that starts at this offset pending.
    AddPending(i64, PendingRun),
    /// Sets due time, attempts and holder of the messages in `offsets` that are still pending. Fewer attempts
    /// mean that the messages were given back.
    Delay {
        offsets: Range<i64>,
        due_ms: i64,
        attempts: u32,
        holder: u32,
    },
    /// These messages are no longer pending, for example after an acknowledgement.
    End(Range<i64>),
}
