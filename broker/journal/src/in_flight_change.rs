//! Changes of a group's state in a queue under POP consumption. That state is a *cursor*, the first offset that has not
//! been read, and the *pending* messages below it, which await an acknowledgement or a delivery.

use std::ops::Range;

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
    /// When the run was last delivered; 0 for never. All receipt handles of that delivery carry this time, even after a
    /// renewal.
    pub delivered_ms: i64,
    /// The run may be delivered after this time.
    pub due_ms: i64,
}

impl PendingRun {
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
    /// Sets due time, attempts and holder of the messages in `offsets` that are still pending.
    Delay {
        offsets: Range<i64>,
        due_ms: i64,
        attempts: u32,
        holder: u32,
    },
    /// These messages are no longer pending, for example after an acknowledgement.
    End(Range<i64>),
}
