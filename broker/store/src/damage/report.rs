//! The result of recovery: where the commit log ends, which parts of it are damaged, and what was truncated.

use std::path::PathBuf;
use std::time::Duration;

use super::DamagedRange;
use crate::offset::PhysicalOffset;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Whether the last shutdown was clean, that is, it removed the marker file `abort`.
    pub clean: bool,
    /// The commit log offset at which recovery began to scan.
    pub scanned_from: PhysicalOffset,
    /// The end of the log after recovery.
    pub end: PhysicalOffset,
    /// The log is known to have been on disk up to here.
    pub durable: PhysicalOffset,
    /// The number of complete records that the scan found.
    pub records: u64,
    /// The damaged ranges before `end`, which stay in the log.
    pub damaged: Vec<DamagedRange>,
    /// What was truncated from the end of the log, if anything.
    pub cut: Option<Cut>,
    /// Files that were too short and were extended with zeros.
    pub extended: Vec<PathBuf>,
    /// Files that were deleted because they lay beyond `end`.
    pub deleted: Vec<PathBuf>,
    pub elapsed: Duration,
}

/// What recovery truncated from the end of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The new end of the log.
    pub at: PhysicalOffset,
    /// The truncated records that had a valid header.
    pub records: Vec<DamagedRange>,
    /// Why the log ends here.
    pub reason: String,
}
