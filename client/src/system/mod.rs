//! What the client takes from its process: the clock, random numbers, panics and shutdowns.

pub(crate) mod clock;
pub(crate) mod panics;
pub(crate) mod random;
pub(crate) mod shutdown;
