//! The consumer's pull mode: the members of a group divide the queues among themselves, pull messages from them, and
//! commit offsets. Begin reading at `owner`, the task that manages one assigned queue.
//!
//! - Assignment: `balance` decides which queues this member gets, and `assignment` starts a task for each. `slot` has a
//!   queue's control state, and `queue` its message buffer.
//! - Queue locks: `locks` acquires and renews them at the brokers, and `lease` tracks whether a lock is still valid.
//! - Fetching: `fetch` is the loop, `request` sends one pull, and `filter_servers` chooses the server for a pull with a
//!   WebAssembly filter. `continuity` detects that a broker has reused offsets after losing data.
//! - Delivery: `concurrent` and `ordered` call the application's handler, and `polls` serves an application that polls.
//!   `send_back` has failed messages retried, and `stall` reports a queue that does not advance. `group_pause` holds
//!   messages back while the group is paused.
//! - Offsets: `start` finds a queue's initial offset, and `commit` saves progress. `offset_store` keeps offsets at the
//!   brokers or in a local file (`offset_file`).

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
pub(super) use polls::{PollState, Poller};
pub(super) use queue::AssignedQueue;
