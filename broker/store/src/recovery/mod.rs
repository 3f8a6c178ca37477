//! Recovery: decides at startup which parts of the commit log are valid, and where the log is truncated (`CommitLog` of
//! RocketMQ 4.9.8).
//!
//! The log is the only source of truth. The consume queues and the key index are corrected to match it (`Derived`).
//!
//! # Where the scan starts
//!
//! The checkpoint states an offset up to which log and queues are on disk. Normally the scan starts 64 MiB before that
//! offset, or later if that would reach back beyond the last three log files. If the checkpoint was not written by
//! mini-MQ, or if damage is known, the scan reads at least those three files.
//!
//! # The durable offset
//!
//! The log is believed to be on disk up to this offset. After damage, the scan searches for the next intact record only
//! below it. The durable offset is the largest of:
//!
//! * The checkpoint's flushed offset, which is written after the sync.
//! * The end of the last record with a queue entry. With `SYNC_FLUSH`, only flushed records get entries. With
//!   `ASYNC_FLUSH` the log on disk may end earlier, which only costs a futile search.
//! * The start of the last file whose first record is intact, because files are filled one after the other.
//!
//! # What the scan finds
//!
//! * An intact record whose header states its actual offset: it is kept.
//! * A torn tail (see `tail`): the log ends here, and later records are moved to the folder `cut/`.
//! * Other damage, followed by an intact record: a hole. It is reported and never served. The scan continues at the
//!   end that the damaged record's header states. If that end is doubtful, it searches for the next intact record.
//! * Other damage with nothing after it: the log ends here. If the log is known to have been longer, the missing part
//!   is a lost end.
//! * A *stale* record, left behind when a RocketMQ broker truncated the log without erasing it. It looks intact, but it
//!   is older than the preceding record *and* its queue offset is already used.
//!
//! A damaged range in which no record could be identified is listed in the file `damaged`. Later scans skip the range
//! even if it has become readable, because its records' queue offsets may have been given to other messages since.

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

/// The consume queues and the index, as recovery sees them. Recovery corrects them to agree with the log, in this
/// order:
///
/// 1. `load` reads the data from disk.
/// 2. `needed_from` returns the log offset of the first record that the data lacks. `rewind` sets aside the entries
///    from that offset on, or from an earlier one after a crash.
/// 3. The log is scanned. `see` observes each intact record, and `accept` adds those from the rewound offset on, unless
///    `is_deleted` excludes them.
/// 4. On a replicated store, `undo_deletions` undoes the topic deletions whose records the log has lost. Then
///    `truncate` removes the entries beyond the log's end.
/// 5. `next_offsets` gives the queue offsets with which appends continue.
///
/// If deletions were undone, or the queues still lack records, the scan is repeated over the whole log.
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

    /// The largest end (offset + size) of a record with a queue entry on disk; 0 without entries. Fillers do not count.
    fn largest_end(&self) -> PhysicalOffset;

    /// The log offset of the first record that the queues lack. Records from there on must be passed to
    /// [`Derived::accept`] again. Without any queues this is the start of the log.
    fn needed_from(&mut self, log_min: PhysicalOffset) -> PhysicalOffset;

    /// Called before the records from `from` on are replayed through [`Derived::accept`]. Their existing entries are
    /// treated as absent until they are replayed, except by [`Derived::record_starts`].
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

    /// Lets the implementation observe every intact record, in log order, before any call of [`Derived::accept`] for
    /// it.
    ///
    /// # Errors
    /// An error ends the scan.
    fn see(&mut self, record: &RecordRef<'_>) -> Result<(), StoreError> {
        let _ = record;
        Ok(())
    }

    /// Called for every damaged record that was once written completely, in log order.
    fn see_damaged(&mut self, _record: &RecordRef<'_>) {}

    /// Whether the topic of a record was deleted since. Such a record is ignored.
    fn is_deleted(&self, record: &RecordRef<'_>) -> bool {
        let _ = record;
        false
    }

    /// Adds a record to its queue. Called in log order. Adding a record twice has no effect.
    ///
    /// # Errors
    /// When it cannot be written.
    fn accept(&mut self, record: &DispatchRecord<'_>) -> Result<(), StoreError>;

    /// Undoes the topic deletions whose journal records lay after the log's recovered `end`, and so are lost. Returns
    /// whether there were any. If so, all records must be passed to [`Derived::accept`] again.
    ///
    /// # Errors
    /// When the queues of these topics cannot be removed.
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

    /// Calls `visit` with the topic, queue id and next offset of each queue. Appends continue from these offsets.
    fn next_offsets(&self, visit: &mut dyn FnMut(&str, i32, QueueOffset));
}
