//! The proxy's handlers of the gRPC calls of RocketMQ 5 SDKs. `dispatch` chooses the handler, and `call` has the
//! context with which every handler sends requests to brokers.

mod call;
pub(crate) mod context;
mod discovery;
pub(crate) mod dispatch;
pub(crate) mod link;
mod membership;
mod names;
mod presence;
mod receive;
mod rights;
mod send;
mod settle;
mod telemetry;
