//! What the proxy keeps about its clients between their calls.

pub(crate) mod ack_batches;
mod check_back;
pub(crate) mod member;
pub(crate) mod place;
pub(crate) mod refused_starts;
pub(crate) mod session;
pub(crate) mod stream;
