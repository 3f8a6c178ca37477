//! Numbering of the master epochs of a broker set (a master and its slaves).
//!
//! A new epoch normally gets the next number. If an operator overrides the set, by a promotion or by a forced or
//! unclean election, the number jumps to the start of a new *generation*. A broker can therefore see from the epochs
//! alone whether an operator has accepted a loss of messages.

/// A generation begins at a multiple of this number. A master that does not know of the new generation adds 1 at each start, so
/// its epochs stay below those of its successor.
pub const EPOCHS_PER_GENERATION: i64 = 1 << 20;

/// The generation to which an epoch belongs.
#[must_use]
pub fn generation(epoch: i64) -> i64 {
    epoch / EPOCHS_PER_GENERATION
}

/// The first epoch of the generation after that of `epoch`.
#[must_use]
pub fn next_generation(epoch: i64) -> i64 {
    (generation(epoch) + 1).saturating_mul(EPOCHS_PER_GENERATION)
}
