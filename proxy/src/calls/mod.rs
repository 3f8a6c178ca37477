//! The handlers of the gRPC calls. The HTTP routes also use the handlers that send, receive and settle messages.
//! `dispatch` chooses the handler, which reaches the brokers through a `call::Call`.

pub(crate) mod call;
pub(crate) mod context;
mod discovery;
pub(crate) mod dispatch;
pub(crate) mod link;
pub(crate) mod membership;
mod names;
mod presence;
pub(crate) mod receive;
mod rights;
pub(crate) mod send;
pub(crate) mod settle;
mod telemetry;
