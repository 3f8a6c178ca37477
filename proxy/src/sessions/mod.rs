//! The state that the proxy keeps for each gRPC client (a producer or consumer) between calls.
//!
//! * `session`: a client's connections to the brokers, and the handler of the brokers' requests to it
//! * `member`: a client's identity, topics and subscriptions
//! * `slot`: tracks the clients on one gRPC connection, and keeps their sessions alive
//! * `stream`: sends commands to a client over its `Telemetry` stream
//! * `check_back`: forwards a broker's transaction check to a producer
//! * `ack_batches`: batches a client's acknowledgements into one broker request
//! * `refused_starts`: remembers why a client's initial settings were refused

pub(crate) mod ack_batches;
mod check_back;
pub(crate) mod member;
pub(crate) mod refused_starts;
pub(crate) mod session;
pub(crate) mod slot;
pub(crate) mod stream;
