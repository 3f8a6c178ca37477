//! The state that the proxy keeps for each gRPC producer and consumer between calls: its session with the brokers, its
//! topics, and its slot on each connection.

pub(crate) mod ack_batches;
mod check_back;
pub(crate) mod member;
pub(crate) mod refused_starts;
pub(crate) mod session;
pub(crate) mod slot;
pub(crate) mod stream;
