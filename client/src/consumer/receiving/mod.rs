//! Receive mode. Begin reading at `inbox`, which passes the messages of all sources to the waiting callers.

mod ack_queue;
mod handle_each;
mod inbox;
mod pace;
mod receipt;
mod source;
mod stall;
mod taken;
mod unsettled;

pub(super) use handle_each::handle_each;
pub(super) use inbox::Inbox;
pub(super) use stall::report_stalls;
pub use taken::Taken;
