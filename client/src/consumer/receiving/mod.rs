//! Receive mode (RocketMQ's POP): a consumer owns no queues, and the broker hides each delivered message until it is
//! acknowledged or its invisible time expires.
//!
//! - `source` fetches messages from one broker.
//! - `inbox` passes the fetched messages to waiting callers.
//! - `taken` defines `Taken`, a delivered message as the application sees it.
//! - `receipt` acknowledges, retries or rejects a message.
//! - `handle_each` drives these steps for a push consumer.
//! - `unsettled` tracks the messages that are neither acknowledged nor rejected yet.
//! - `stall` reports stuck messages.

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
