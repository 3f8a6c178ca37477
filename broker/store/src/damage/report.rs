//! The result of recovery: where the commit log ends, which parts of it are corrupt, and what was truncated.

use std::path::PathBuf;
use std::time::Duration;

use super::DamagedRange;
use crate::offset::PhysicalOffset;

/// Result of recovery.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveryReport {
    /// Whether the last stop was clean (no `abort` file).
    pub clean: bool,
    /// The first byte that was read.
    pub scanned_from: PhysicalOffset,
    /// The end of the log after recovery.
    pub end: PhysicalOffset,
    /// The log is known to have been on disk up to here.
    pub durable: PhysicalOffset,
    /// Number of whole records found.
    pub records: u64,
    /// Damaged parts of the log before its end.
    pub damaged: Vec<DamagedRange>,
    /// What was cut off the end, if anything.
    pub cut: Option<Cut>,
    /// Files that were too short and were extended with zeros.
    pub extended: Vec<PathBuf>,
    /// Files after the end that were deleted.
    pub deleted: Vec<PathBuf>,
    /// How long it took.
    pub elapsed: Duration,
}

/// What recovery truncated from the end of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The new end of the log.
    pub at: PhysicalOffset,
    /// Records that were cut although their heads are valid.
    pub records: Vec<DamagedRange>,
    /// Why the log ends here.
    pub reason: String,
}
