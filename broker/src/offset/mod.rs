//! How far each consumer group has consumed: the table, and the requests about offsets of groups and
//! queues (`ConsumerOffsetManager` of RocketMQ 4.9.8).

mod commit;
mod dead_letters;
mod new_queues;
mod one_queue;
mod position;
mod recent_letters;
mod requests;
mod reset;
mod rewind;
mod table;

pub(crate) use dead_letters::{Copy, HANDLED_GROUP, copy, dead_letters, handle_dead_letters};
pub(crate) use new_queues::NewQueues;
pub(crate) use one_queue::move_queue_offset;
pub(crate) use recent_letters::RecentLetters;
pub use requests::{clone_group, earliest_store_time, max, min, query, search, update};
pub use reset::{consumer_status, reset};
pub(crate) use rewind::{Reader, Rewinds};
pub use table::OffsetTable;
pub(crate) use table::Queues;
