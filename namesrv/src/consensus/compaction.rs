//! Compacts the Raft log when its commands take too many bytes. openraft itself considers only the number of entries.
//! Only the catalog's commands are measured, since no others can be large.

use std::convert::Infallible;

use minimq_protocol::catalog::map::MAX_CATALOG_BYTES;
use openraft::{LogId, LogIdOptionExt, Raft};

use super::log::Content;
use super::membership::ROUND_INTERVAL;
use super::payload::catalog_bytes;
use super::{Consensus, Types};

/// A snapshot is made when the commands since the last snapshot add up to this size.
const SNAPSHOT_AFTER_BYTES: usize = MAX_CATALOG_BYTES / 2;
/// When the log is purged after a snapshot, this many bytes of the newest commands are kept, so that a slightly lagging
/// follower can catch up without the snapshot.
const KEPT_BYTES: usize = 512 << 10;

impl Consensus {
    pub(super) async fn limit_log_size(&self, raft: &Raft<Types>) -> Infallible {
        let mut planner = CompactionPlanner::default();
        loop {
            tokio::time::sleep(ROUND_INTERVAL).await;
            let compaction = self.log.read(|content| planner.plan(content));
            // The triggers fail only if Raft has stopped, which `run_raft` reports.
            if compaction.makes_snapshot {
                let _ = raft.trigger().snapshot().await;
            }
            if let Some(index) = compaction.purges_up_to {
                let _ = raft.trigger().purge_log(index).await;
            }
        }
    }
}

/// The steps of compaction that are due. By default there are none.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Compaction {
    pub(super) makes_snapshot: bool,
    pub(super) purges_up_to: Option<u64>,
}

/// The need for compaction depends only on the entries up to these two positions.
#[derive(Clone, Copy, PartialEq, Eq)]
struct LogPosition {
    committed: Option<LogId<u64>>,
    snapshot_end: Option<LogId<u64>>,
}

/// Decides when to compact. Measuring the log reads every command, so a log that was within its limits is not measured
/// again until it changes.
#[derive(Default)]
pub(super) struct CompactionPlanner {
    within_limits_at: Option<LogPosition>,
}

impl CompactionPlanner {
    pub(super) fn plan(&mut self, content: &Content) -> Compaction {
        let position = LogPosition {
            committed: content.committed,
            snapshot_end: content.snapshot_end(),
        };
        if self.within_limits_at == Some(position) {
            return Compaction::default();
        }
        let compaction = Compaction {
            makes_snapshot: needs_snapshot(content),
            purges_up_to: last_to_purge(content),
        };
        self.within_limits_at = (compaction == Compaction::default()).then_some(position);
        compaction
    }
}

fn needs_snapshot(content: &Content) -> bool {
    let after_snapshot = content.entries.range(content.snapshot_end().next_index()..);
    let committed = after_snapshot.take_while(|(_, entry)| Some(entry.log_id) <= content.committed);
    committed
        .map(|(_, entry)| catalog_bytes(entry))
        .sum::<usize>()
        > SNAPSHOT_AFTER_BYTES
}

/// The index up to which the log can be purged. Of the commands that the snapshot covers, the newest `KEPT_BYTES` stay.
fn last_to_purge(content: &Content) -> Option<u64> {
    let mut kept = 0;
    for (index, entry) in content
        .entries
        .range(..=content.snapshot_end()?.index)
        .rev()
    {
        kept += catalog_bytes(entry);
        if kept > KEPT_BYTES {
            return Some(*index);
        }
    }
    None
}
