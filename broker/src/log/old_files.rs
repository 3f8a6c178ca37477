//! Tracks which old commit log files retention would delete if they were not pinned by a pending delayed or
//! transactional message, or by the metadata snapshot. Only the master can unpin a file, by appending those records
//! again. It does so for its slaves too, whose disks may be smaller.

use std::time::Duration;

use tokio::time::Instant;

use super::Log;

/// How long a slave's request is valid. The slave repeats it with each acknowledgement, until it has deleted the files.
const REQUEST_TTL: Duration = Duration::from_secs(15);

/// A slave's request to unpin the log below an offset.
#[derive(Clone, Copy)]
pub(super) struct DeletionRequest {
    below: i64,
    received: Instant,
}

impl Log {
    /// The offset below which this broker's retention would delete the log, if files there are still kept.
    pub(crate) fn wants_to_delete(&self) -> Option<i64> {
        let below = self.store.cleaner().wants_to_delete().get();
        self.has_log_below(below).then_some(below)
    }

    /// The offset below which a slave would delete its log, if one has said so recently.
    pub(crate) fn slave_wants_to_delete(&self) -> Option<i64> {
        let request = (*self.slave_deletion_request.lock())?;
        (request.received.elapsed() < REQUEST_TTL).then_some(request.below)
    }

    /// Records the deletion offset that a slave's acknowledgement carries.
    pub(crate) fn record_slave_deletion_request(&self, below: i64) {
        // Ignore an offset beyond the end of the log: the pinning records would be moved again and again.
        if self.has_log_below(below) && below <= self.end() {
            let received = Instant::now();
            *self.slave_deletion_request.lock() = Some(DeletionRequest { below, received });
        }
    }

    fn has_log_below(&self, offset: i64) -> bool {
        offset > 0 && offset > self.store.log().min_offset().get()
    }
}
