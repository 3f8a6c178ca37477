//! Pull mode: the members of a group divide the queues among themselves, and commit offsets.
//!
//! `balance` decides which queues this member gets, and `assignment` starts a task for each queue. Begin reading at
//! that task, in `owner`. It runs the fetch loop (`fetch`), whose messages go to a handler (`concurrent`, `ordered`) or
//! to an application that polls (`polls`).

mod assignment;
mod balance;
mod commit;
mod concurrent;
mod continuity;
mod fetch;
mod filter_servers;
mod lease;
mod locks;
mod offset_file;
mod offset_store;
mod ordered;
mod owner;
mod polls;
mod queue;
mod request;
mod send_back;
mod slot;
mod stall;
mod start;

pub(super) use assignment::Assignment;
pub(super) use balance::keep_balanced;
pub(super) use offset_store::OFFSET_TIMEOUT;
pub(super) use polls::{PollState, Poller};
pub(super) use queue::AssignedQueue;
