//! The offset and length of a record in the commit log. Consume queues supply them to find records behind corrupt bytes.

use crate::offset::PhysicalOffset;

/// Position of a record according to a queue entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordPlace {
    /// The record's log offset.
    pub at: PhysicalOffset,
    /// The record's length.
    pub size: i32,
}
