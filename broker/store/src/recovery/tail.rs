//! The one rule that tells the log's *tail*, which a crash has left incomplete, from damage to what was stored.
//!
//! The log ends where its tail begins, even if sound records follow. Keeping them would do harm: they may say that a delayed message
//! or a transaction is done whose copy was never written, and a slave would not notice the hole.

use super::last_run::{LastRun, Stop};
use crate::checkpoint::CheckpointContent;
use crate::epochs::EpochsContent;

/// Which damage can be the work of the last crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Torn {
    /// Only the last write. So damage with a sound record behind it is a hole.
    LastWrite,
    /// Any from this offset on: the disk has got only some of the pages that were not flushed.
    AnyFrom(i64),
    /// The same, but only damage with a sector of zeros, because these records may have been flushed and acknowledged after all.
    /// Cutting sound ones raises the alarm.
    ZerosFrom(i64),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Tail {
    /// The crash has taken nothing below this offset. A log that ends before it has lost its end.
    pub(crate) safe_offset: i64,
    pub(crate) torn: Torn,
}

impl Tail {
    /// Without a valid checkpoint, all damage before a sound record is a hole.
    pub(crate) const UNKNOWN: Self = Self {
        safe_offset: 0,
        torn: Torn::LastWrite,
    };

    /// `queues_end` is the end of the last record with a queue entry. The checkpoint lags by about a second.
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
        let is_intact_member = epochs.map(|epochs| epochs.intact);
        match (run.stop, is_intact_member) {
            (Stop::Clean, _) => tail(flushed, Torn::LastWrite),
            // Only flushed records get queue entries.
            _ if run.had_sync_flush => tail(queued, Torn::ZerosFrom(queued)),
            (Stop::PowerCut, _) | (_, Some(false)) => tail(flushed, Torn::AnyFrom(flushed)),
            (_, Some(true)) => tail(queued, Torn::LastWrite),
            // A volume can lose its unflushed pages without a reboot, and a lone broker has nobody to fill such holes.
            (Stop::Kill, None) => tail(queued, Torn::ZerosFrom(flushed)),
            (Stop::Crash, None) => tail(flushed, Torn::ZerosFrom(flushed)),
        }
    }
}
