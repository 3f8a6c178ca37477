//! The numbers of a broker set's epochs.
//!
//! An epoch usually gets the next number. If an operator overrides the set, by a promotion or by a forced or unclean election, the
//! numbers jump to a new *generation*. So a member can tell from the epochs alone whether a loss of messages was chosen.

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
