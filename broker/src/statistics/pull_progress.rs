//! How far a group has pulled from a queue, and which messages its filters have dropped on the way.
//!
//! Some consumers commit their offset only after receiving a message. If the filter drops all new messages, the
//! committed offset stays below them, and the group's backlog seems to grow ever older. Lag statistics therefore skip
//! the dropped ranges recorded here.

use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering};

use crate::base::Mutex;

#[derive(Debug, Default)]
pub(crate) struct PullProgress {
    /// The queue offset at which the group's next pull starts.
    next: AtomicI64,
    dropped: Mutex<DroppedRuns>,
}

/// The queue offsets of at most two runs of consecutive dropped messages. Other runs are forgotten.
///
/// For example, the group has committed offset 10, and the filter drops 10..50, keeps 50, and drops 51..90. The lag
/// must skip 10..50 until the group commits past message 50, and 51..90 afterwards.
#[derive(Debug, Default)]
struct DroppedRuns {
    latest: Range<i64>,
    /// An earlier run that contained the committed offset when the next run started.
    at_committed_offset: Range<i64>,
}

impl PullProgress {
    pub(super) fn next(&self) -> i64 {
        self.next.load(Ordering::Relaxed)
    }

    pub(super) fn set_next(&self, offset: i64) {
        self.next.store(offset, Ordering::Relaxed);
    }

    /// Records the offsets that a pull has read. If they start below the end of the previous pull, the dropped runs are
    /// forgotten, since the consumer may be reading them again with another filter.
    pub(crate) fn record_read(&self, offsets: Range<i64>) {
        if offsets.start < self.next() {
            *self.dropped.lock() = DroppedRuns::default();
        }
        self.set_next(offsets.end);
    }

    /// Extends the latest run with `offsets`, or starts a new run. `committed` is the group's committed offset.
    pub(crate) fn record_dropped(&self, offsets: Range<i64>, committed: i64) {
        let mut runs = self.dropped.lock();
        if offsets.start == runs.latest.end {
            runs.latest.end = offsets.end;
        } else if !offsets.is_empty() {
            let earlier = std::mem::replace(&mut runs.latest, offsets);
            if earlier.contains(&committed) {
                runs.at_committed_offset = earlier;
            }
        }
    }

    /// The end of the dropped run that contains `offset`, or `offset` itself.
    pub(super) fn skip_dropped(&self, offset: i64) -> i64 {
        let runs = self.dropped.lock();
        let run = [&runs.at_committed_offset, &runs.latest]
            .into_iter()
            .find(|run| run.contains(&offset));
        run.map_or(offset, |run| run.end)
    }
}
