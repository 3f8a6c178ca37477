//! The offset and length of a record in the commit log. When a scan of the log hits damaged bytes, it cannot tell where
//! the next record starts. It then uses the locations stored in the consume queues.

use crate::offset::PhysicalOffset;

/// A record's location in the commit log, according to a consume queue entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordPlace {
    /// The record's log offset.
    pub at: PhysicalOffset,
    /// The record's length in bytes.
    pub size: i32,
}
