//! Recovery: decides at startup which parts of the commit log are valid, and where the log is truncated (`CommitLog` of
//! RocketMQ 4.9.8).
//!
//! The log is the only source of truth. The checkpoint states an offset up to which log and queues are on disk, and the
//! scan starts 64 MiB before it. The scan does not start before the last three files, unless that offset lies there.
//! Without a checkpoint written by mini-MQ, or with known corruption, it reads at least those three files. Recovery
//! finds:
//!
//! * An intact record at the offset that it states: it is kept.
//! * A *torn tail*, corruption that the crash explains (see `tail`): the log ends here, and later records are moved to
//!   `cut/`.
//! * Other corruption, followed by an intact record: a *hole*. It is never served, and is reported. The scan continues
//!   at the corrupt record's stated end or, below the *durable offset*, at the next real record that a search finds.
//! * Other corruption with nothing after it: the log ends here. If it is known to have been longer, it has a *lost
//!   end*.
//!
//! A range in which no record was found is listed in the file `damaged`, and later scans skip it. Even if it has intact
//! records then, their queue offsets have been given to other messages since.
//!
//! *The durable offset* is the largest of three values:
//!
//! * The checkpoint's flushed offset, which is written after the sync.
//! * The end of the last record with a queue entry. With `SYNC_FLUSH`, only flushed records get entries. Otherwise the
//!   value may be too large. That only costs a search, which finds no intact record in the lost range.
//! * The start of the last file whose first record is intact, because files are filled one after the other.
//!
//! Stale records can be left after the end of the log if a RocketMQ broker moved the end back. They also state the
//! right offset. A record is recognised as stale if it was stored before the preceding record, *and* its queue offset
//! was used already.

pub(crate) mod last_run;
pub(crate) mod scan;
pub(crate) mod tail;

use std::ops::Range;
use std::time::Duration;

use minimq_protocol::message::RecordRef;

use crate::checkpoint::CheckpointContent;
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::offset::{PhysicalOffset, QueueOffset};

pub use crate::damage::report::{Cut, RecoveryReport};
pub use crate::record_location::RecordPlace;

/// Progress of recovery, for a progress bar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryProgress {
    /// Bytes of the log that were read.
    pub scanned: u64,
    /// Bytes to read, at most.
    pub total: u64,
    /// Number of records found.
    pub records: u64,
    /// Time since recovery started.
    pub elapsed: Duration,
}

impl RecoveryProgress {
    /// Progress in percent.
    #[must_use]
    pub fn percent(&self) -> u64 {
        self.scanned
            .saturating_mul(100)
            .checked_div(self.total)
            .unwrap_or(100)
    }

    /// Bytes per second.
    #[must_use]
    pub fn rate(&self) -> u64 {
        let nanos = self.elapsed.as_nanos().max(1);
        u64::try_from(u128::from(self.scanned) * 1_000_000_000 / nanos).unwrap_or(u64::MAX)
    }
}

/// Data that is derived from the log, namely consume queues and index, as seen by recovery. It is loaded and recovered
/// first. Then the log is scanned, and the derived data is corrected to agree with it.
pub trait Derived {
    /// Called before [`Derived::load`] if this recovery truncates a slave's log to match its master's.
    fn will_cut(&mut self, _at: PhysicalOffset) {}

    /// Loads the data from disk. The store is locked by now. `clean` says whether the last stop was clean.
    ///
    /// # Errors
    /// When it cannot be read.
    fn load(&mut self, clean: bool, checkpoint: &CheckpointContent) -> Result<(), StoreError> {
        let _ = (clean, checkpoint);
        Ok(())
    }

    /// The largest end (offset + size) of a record with a queue entry on disk; 0 without entries. Filler entries, which
    /// have no message, do not count.
    fn largest_end(&self) -> PhysicalOffset;

    /// The first record that queues or index lack. Records from there on must be passed to [`Derived::accept`] again.
    /// Without any queues this is the start of the log.
    fn needed_from(&mut self, log_min: PhysicalOffset) -> PhysicalOffset;

    /// Called before records from `from` on are passed to [`Derived::accept`] again, in order. Their present entries do
    /// not count until then, but [`Derived::record_starts`] still returns them.
    ///
    /// # Errors
    /// When the queues cannot be read.
    fn rewind(&mut self, from: PhysicalOffset) -> Result<(), StoreError>;

    /// The starts of records in a range of the log according to the queues, ascending. Only called if the log is
    /// damaged.
    ///
    /// # Errors
    /// When the queues cannot be read.
    fn record_starts(&self, range: Range<PhysicalOffset>) -> Result<Vec<RecordPlace>, StoreError>;

    /// Called for every intact record in log order, before [`Derived::accept`].
    ///
    /// # Errors
    /// An error ends the scan.
    fn see(&mut self, record: &RecordRef<'_>) -> Result<(), StoreError> {
        let _ = record;
        Ok(())
    }

    /// Called for every damaged record that was once written completely, in log order.
    #[doc(hidden)]
    fn see_damaged(&mut self, _record: &RecordRef<'_>) {}

    /// Whether the topic of a record was deleted since. Such a record is ignored.
    fn is_deleted(&self, record: &RecordRef<'_>) -> bool {
        let _ = record;
        false
    }

    /// Adds a record. Called in log order. A record that was added before changes nothing.
    ///
    /// # Errors
    /// When it cannot be written.
    fn accept(&mut self, record: &DispatchRecord<'_>) -> Result<(), StoreError>;

    /// Undoes the topic deletions that the broker recorded in the log after `end`, because those records are lost.
    /// Returns whether there were any. All records must then be passed to [`Derived::accept`] again.
    ///
    /// # Errors
    /// When the queues of these topics cannot be removed.
    #[doc(hidden)]
    fn undo_deletions(
        &mut self,
        _end: PhysicalOffset,
        _checkpoint: &CheckpointContent,
    ) -> Result<bool, StoreError> {
        Ok(false)
    }

    /// Removes everything about records at or after `end`.
    ///
    /// # Errors
    /// When it cannot be written.
    fn truncate(&mut self, end: PhysicalOffset) -> Result<(), StoreError>;

    /// Calls `visit` with the next offset of each queue. The table of queue offsets starts with these.
    fn next_offsets(&self, visit: &mut dyn FnMut(&str, i32, QueueOffset));
}
