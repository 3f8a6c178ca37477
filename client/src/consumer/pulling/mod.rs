//! Pull mode. Begin reading at `owner`, the task that manages one assigned queue. `balance` decides which queues this
//! member gets, and `assignment` starts a task for each.

mod assignment;
mod balance;
mod commit;
mod concurrent;
mod continuity;
mod fetch;
mod filter_servers;
mod group_pause;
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
pub(super) use group_pause::follow_group_pause;
pub(super) use offset_store::OFFSET_TIMEOUT;
pub(super) use polls::Poller;
pub(super) use queue::AssignedQueue;
