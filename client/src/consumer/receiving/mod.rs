//! Receive mode: a member has no queues. It asks every broker for single messages (`source`), passes them to whoever waits
//! (`inbox`), and settles each one (`receipt`). `handle_each` does that for a push consumer. `stall` reports stuck messages.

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
