//! Decides whether damage in the commit log is a torn tail or a hole.
//!
//! An intact record after the damage does not prove a hole, because unflushed pages reach the disk in any order. So the
//! rule depends on what the last stop can have lost.
//!
//! Intact records inside a torn tail are removed with it. If they stayed, one could mark a delayed message or a
//! transaction as delivered although the delivered copy was lost, and a slave would not notice the gap.

use super::last_run::{LastRun, StopKind};
use crate::checkpoint::CheckpointContent;
use crate::epochs::EpochsContent;

/// Which damage the last crash can have caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TornWrites {
    /// Only the last write can be torn. Damage followed by an intact record is therefore a hole.
    LastWrite,
    /// Any damage from this log offset on starts the torn tail, because only some unflushed pages may have reached the
    /// disk.
    AnyFrom(i64),
    /// From this log offset on, damage starts the torn tail only if it includes a sector of zeros, the sign of a page
    /// that was never written. This evidence is required because the records may have been flushed and acknowledged. If
    /// the truncation removes intact records, a health alarm is raised.
    ZerosFrom(i64),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TailRule {
    /// The crash cannot have lost anything below this offset. A log that ends earlier has lost data for another reason.
    pub(crate) safe_offset: i64,
    pub(crate) torn: TornWrites,
}

impl TailRule {
    /// The rule without a valid checkpoint: any damage that an intact record follows is a hole.
    pub(crate) const UNKNOWN: Self = Self {
        safe_offset: 0,
        torn: TornWrites::LastWrite,
    };

    /// `queues_end` is the log offset after the last record that has a consume queue entry. It can be more recent than
    /// the checkpoint, which lags by about a second. `epochs` is `None` for a standalone store.
    pub(crate) fn for_last_run(
        run: LastRun,
        checkpoint: &CheckpointContent,
        queues_end: i64,
        epochs: Option<&EpochsContent>,
    ) -> Self {
        let rule = |safe_offset, torn| Self { safe_offset, torn };
        let Some(flushed) = checkpoint.flushed_offset else {
            return Self::UNKNOWN;
        };
        let dispatched = flushed.max(queues_end);
        // `None`: the store is standalone. `Some(false)`: it is replicated, may have lost unflushed pages at this or an
        // earlier stop, and has not caught up since. `Some(true)`: it is replicated, and lacks nothing.
        let is_intact_replica = epochs.map(|epochs| epochs.intact);
        match (run.stop, is_intact_replica) {
            (StopKind::Clean, _) => rule(flushed, TornWrites::LastWrite),
            // With synchronous flush, a record gets its queue entry only after it is flushed, so all dispatched records
            // are safe.
            _ if run.had_sync_flush => rule(dispatched, TornWrites::ZerosFrom(dispatched)),
            // Unflushed pages may be lost, so only flushed records are safe.
            (StopKind::PowerCut, _) | (_, Some(false)) => {
                rule(flushed, TornWrites::AnyFrom(flushed))
            }
            // A replica that has kept its unflushed pages.
            (_, Some(true)) => rule(dispatched, TornWrites::LastWrite),
            // A standalone store's volume can lose unflushed pages even without a reboot, and there is no replica to
            // repair a hole from. So zeros after the flushed offset count as a torn tail.
            (StopKind::Kill, None) => rule(dispatched, TornWrites::ZerosFrom(flushed)),
            (StopKind::Crash, None) => rule(flushed, TornWrites::ZerosFrom(flushed)),
        }
    }
}
