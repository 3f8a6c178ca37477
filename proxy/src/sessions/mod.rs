//! The state that the proxy keeps for each client between calls.

pub(crate) mod ack_batches;
mod check_back;
pub(crate) mod member;
pub(crate) mod refused_starts;
pub(crate) mod session;
pub(crate) mod slot;
pub(crate) mod stream;
