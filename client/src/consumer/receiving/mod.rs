//! Receive mode (RocketMQ's POP): a consumer owns no queues, and the broker hides each delivered message until it is
//! acknowledged or its invisible time expires.
//!
//! `source` fetches from one broker, `inbox` passes the messages to waiting callers, and `receipt` acknowledges,
//! retries or rejects them. `handle_each` drives these steps for a push consumer. `stall` reports stuck messages.

mod handle_each;
mod inbox;
mod receipt;
mod source;
mod stall;
mod taken;
mod unsettled;

pub(super) use handle_each::handle_each;
pub(super) use inbox::Inbox;
pub(super) use stall::report_stalls;
pub use taken::Taken;
