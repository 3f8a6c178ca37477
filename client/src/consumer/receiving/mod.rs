//! Receive mode. Begin reading at `inbox`, which passes the messages of all sources to the waiting callers.
//!
//! Terms of this folder:
//!
//! - A *receipt* identifies one delivery of a message, and a `Taken` is a message with its receipt.
//! - To *give back* a message is to make it visible again at once, before the application has seen it. The delivery
//!   then does not count as an attempt.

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
