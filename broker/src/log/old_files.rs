//! Tracks which old files of the commit log are due for deletion, on this broker and on its slaves.
//!
//! Only the master can unpin a file, for example by copying the records that pin it to the end of the log. A slave may
//! have a smaller disk and need to delete sooner, so it sends the master a `DeletionRequest`.

use std::time::Duration;

use tokio::time::Instant;

use super::Log;

/// How long a slave's request is valid. The slave repeats it in each replication acknowledgement, until it has deleted
/// the files.
const REQUEST_TTL: Duration = Duration::from_secs(15);

/// A slave's request to unpin the log below an offset.
#[derive(Clone, Copy)]
pub(super) struct DeletionRequest {
    below: i64,
    received: Instant,
}

impl Log {
    /// The offset below which this broker's retention wants to delete the log. `None` if that part is gone.
    pub(crate) fn local_deletion_offset(&self) -> Option<i64> {
        let below = self.store.cleaner().wants_to_delete().get();
        self.has_log_below(below).then_some(below)
    }

    /// The offset below which a slave wants to delete its log. `None` without a recent request.
    pub(crate) fn slave_deletion_offset(&self) -> Option<i64> {
        let request = (*self.slave_deletion_request.lock())?;
        (request.received.elapsed() < REQUEST_TTL).then_some(request.below)
    }

    pub(crate) fn record_slave_deletion_request(&self, below: i64) {
        // Ignore an offset beyond the end of the log. Records that are copied to the end would still lie below it, and
        // would be copied again and again.
        if self.has_log_below(below) && below <= self.end() {
            let received = Instant::now();
            *self.slave_deletion_request.lock() = Some(DeletionRequest { below, received });
        }
    }

    fn has_log_below(&self, offset: i64) -> bool {
        offset > 0 && offset > self.store.log().min_offset().get()
    }
}
