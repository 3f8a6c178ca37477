//! The handlers of the calls. `dispatch` chooses one, and `call` is what each works with.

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
