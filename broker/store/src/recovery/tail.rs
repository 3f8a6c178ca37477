//! The rule by which recovery distinguishes a *torn tail*, the end of the commit log that a crash has left incomplete,
//! from a *hole*, which is corruption of data that was stored.
//!
//! The log is truncated where its torn tail begins, even if intact records follow. Keeping them would do harm: they may
//! mark a delayed message or a transaction as done although its delivered copy was never written, and a slave would not
//! notice the gap.

use super::last_run::{LastRun, StopKind};
use crate::checkpoint::CheckpointContent;
use crate::epochs::EpochsContent;

/// Which corruption the last crash can have caused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TornWrites {
    /// Only the last write can be torn. So corruption that an intact record follows is a hole.
    LastWrite,
    /// Any corruption from this offset on: only some of the unflushed pages reached the disk.
    AnyFrom(i64),
    /// As `AnyFrom`, but only corruption that includes a sector of zeros, because these records may have been flushed
    /// and acknowledged after all. Truncating intact records then raises a health alarm.
    ZerosFrom(i64),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct TailRule {
    /// The crash has lost nothing below this offset. A log that ends earlier has lost data for another reason.
    pub(crate) safe_offset: i64,
    pub(crate) torn: TornWrites,
}

impl TailRule {
    /// Without a valid checkpoint, all corruption before an intact record is a hole.
    pub(crate) const UNKNOWN: Self = Self {
        safe_offset: 0,
        torn: TornWrites::LastWrite,
    };

    /// The rule for the way in which the last run ended. `queues_end` is the end of the last record with a queue entry;
    /// it helps because the checkpoint lags by about a second. `epochs` is `None` for a store that is not replicated.
    pub(crate) fn after(
        run: LastRun,
        checkpoint: &CheckpointContent,
        queues_end: i64,
        epochs: Option<&EpochsContent>,
    ) -> Self {
        let tail = |safe_offset, torn| Self { safe_offset, torn };
        let Some(flushed) = checkpoint.flushed_offset else {
            return Self::UNKNOWN;
        };
        let queued = flushed.max(queues_end);
        // `None`: standalone. `Some(false)`: a replica that may have lost unflushed pages. `Some(true)`: one that has
        // not.
        let is_intact_replica = epochs.map(|epochs| epochs.intact);
        match (run.stop, is_intact_replica) {
            (StopKind::Clean, _) => tail(flushed, TornWrites::LastWrite),
            // Only flushed records get queue entries.
            _ if run.had_sync_flush => tail(queued, TornWrites::ZerosFrom(queued)),
            (StopKind::PowerCut, _) | (_, Some(false)) => {
                tail(flushed, TornWrites::AnyFrom(flushed))
            }
            (_, Some(true)) => tail(queued, TornWrites::LastWrite),
            // A volume can lose its unflushed pages without a reboot, and a standalone broker has no replica to repair
            // such holes from.
            (StopKind::Kill, None) => tail(queued, TornWrites::ZerosFrom(flushed)),
            (StopKind::Crash, None) => tail(flushed, TornWrites::ZerosFrom(flushed)),
        }
    }
}
