//! Pull mode. Begin reading at `owner`, the task that manages one assigned queue. `balance` decides which queues this
//! member gets, and `assignment` starts a task for each.
//!
//! Terms of this folder:
//!
//! - A queue is *assigned* when a rebalance or the application selects it. It is *acquired*, or *owned*, once it is
//!   locked at the broker and its start offset is known.
//! - A *revoked* queue *drains*: nothing more is pulled or handed to the application, and the messages in progress may
//!   finish. It is then *handed over*: its offset is committed, and it is unlocked.
//! - An `AssignedQueue` is the state of consuming a queue from one start offset. The queue's slot holds it, and a seek
//!   replaces it.
//! - A *claim* is the consumer's standing request for a queue's lock, whether or not the broker has granted it.
//! - A *confirmed* commit waits for the broker's answer, and a *one-way* commit does not.
//! - To *send back* a failed message is to return it to the broker, for a retry or as a dead letter.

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
