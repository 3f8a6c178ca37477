//! The tables, and the changes that the journal applies to them. The tables are a function of the log, so nothing here writes it.

mod account_quotas;
pub(crate) mod attributes;
mod change;
mod delay;
mod deployed;
mod ended;
mod finished_timers;
mod floors;
pub(crate) mod group_attributes;
mod groups;
mod in_flight;
mod in_flight_queue;
mod locks;
mod offsets;
mod ranges;
mod table;
mod tables;
mod topics;

pub(crate) use change::{Change, QUEUE_ENDS};
pub(crate) use delay::DelayQueue;
pub(crate) use deployed::{Attached, Deployed, module_changes, note};
pub(crate) use ended::Ended;
pub(crate) use finished_timers::{BLOCK, FinishedTimers};
pub(crate) use floors::{Floor, Floors};
pub(crate) use groups::{GroupTable, system_groups};
pub(crate) use in_flight::step_changes;
pub(crate) use in_flight_queue::{Claim, Queue, Run, Step, Steps};
pub(crate) use locks::QueueLocks;
pub(crate) use offsets::{HANDLED_GROUP, OffsetTable, Queues, warn_if_back};
pub(crate) use ranges::Ranges;
pub(crate) use table::{Entries, Item, Table};
pub(crate) use tables::{Tables, offset_changes};
pub(crate) use topics::system_topics;
pub use topics::{MAX_QUEUES, TopicTable};
