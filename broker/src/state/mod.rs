//! The tables. A `Change` is persisted in the journal, and then applied here. Nothing in this module writes to the log.
//!
//! Most tables have two methods in common. `snapshot_items` (or `changes`) yields the changes that rebuild the table,
//! and reads the table lazily (see `Tables::snapshot`). `swap(other)` exchanges the contents of two tables, and no
//! other thread may be using `other`.

mod account_quotas;
mod ages;
mod archived;
mod catalog_copy;
mod delay;
mod deployed;
mod dropped_topics;
mod ended;
mod expiry_terms;
mod finished_timers;
mod forks;
mod groups;
mod in_flight;
mod in_flight_queue;
mod late_starts;
mod locks;
mod low_watermarks;
mod mismatches;
mod nested_map;
mod offsets;
mod pending_queues;
mod ranges;
mod requested_retention;
mod retention_hours;
mod skips;
mod table;
mod tables;
mod topics;

pub(crate) use ages::AgeCalculator;
pub(crate) use archived::{ArchiveTable, ArchivedTopic};
pub(crate) use catalog_copy::CatalogCopy;
pub(crate) use delay::DelayQueue;
pub(crate) use deployed::{
    ActiveAttachment, DeployedFilterTable, module_changes, push_filter_note,
};
pub(crate) use ended::EndedTransactions;
pub(crate) use expiry_terms::ExpiryTable;
pub(crate) use finished_timers::FinishedTimers;
pub(crate) use groups::{GroupTable, system_groups};
pub(crate) use in_flight::step_changes;
pub(crate) use in_flight_queue::{InFlightQueue, ReceiptStatus, Steps};
pub(crate) use late_starts::LateStarts;
pub(crate) use locks::QueueLocks;
pub(crate) use low_watermarks::{LowWatermark, LowWatermarks};
pub(crate) use minimq_journal::{
    ArchiveEdit, ArchiveOwner, Blame, CatalogCopyEdit, Change, Correction, Corrections,
    DroppedTopic, ExpiryEdit, Fork, LateStart, Ownership, PendingQueues, PendingRun,
    QUEUE_ENDS_GROUP, QueueJump, RetentionPeriod, Step, TIMERS_PER_BLOCK,
};
pub(crate) use minimq_protocol::settings::limits::MAX_QUEUES;
pub(crate) use offsets::{HANDLED_GROUP, OffsetTable, QueueOffsets, warn_if_moved_back};
pub(crate) use pending_queues::pending_queue_changes;
pub(crate) use ranges::Ranges;
pub(crate) use requested_retention::{
    archive_retention_hours, requested_retention_hours, topic_retention_hours,
};
pub(crate) use skips::jump_changes;
pub(crate) use table::{ChangeCursor, Entries, Item, Table};
pub(crate) use tables::{Tables, offset_changes};
pub(crate) use topics::TopicTable;
pub(crate) use topics::system_topics;
