//! The offset and length of a record in the commit log. A scan uses the locations in the consume queues to find the
//! next record after damaged bytes.

use crate::offset::PhysicalOffset;

/// A record's location in the commit log, according to a consume queue entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordPlace {
    /// The record's log offset.
    pub at: PhysicalOffset,
    /// The record's length in bytes.
    pub size: i32,
}
