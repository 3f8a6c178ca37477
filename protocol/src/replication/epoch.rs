//! Numbering of the master epochs of a broker set.
//!
//! An epoch normally gets the previous number plus 1. The number jumps to the start of the next *generation*, a
//! fixed-size range of epochs, when an operator installs a master that may lack messages: by a manual promotion, by a
//! forced election, or by allowing the election of a slave that is not in sync. A broker can therefore see from the
//! epochs alone whether an operator has accepted a loss of messages.

/// A replaced master that is unaware of its successor still adds 1 to its own epoch at each restart. A generation is so
/// large that those epochs stay below the successor's.
pub const EPOCHS_PER_GENERATION: i64 = 1 << 20;

#[must_use]
pub fn generation(epoch: i64) -> i64 {
    epoch / EPOCHS_PER_GENERATION
}

#[must_use]
pub fn begins_generation(epoch: i64) -> bool {
    epoch % EPOCHS_PER_GENERATION == 0
}

/// The first epoch of the generation after that of `epoch`.
#[must_use]
pub fn next_generation(epoch: i64) -> i64 {
    (generation(epoch) + 1).saturating_mul(EPOCHS_PER_GENERATION)
}
