//! Which old log files a member would delete if they held no waiting message and no snapshot. Only the master can write those again,
//! so it does that for its slaves too: their disks may be smaller.

use std::time::Duration;

use tokio::time::Instant;

use super::Log;

/// A slave repeats its request with each acknowledgement, until it has deleted the files.
const REQUEST_LIFE: Duration = Duration::from_secs(15);

/// A slave would delete its log below an offset.
#[derive(Clone, Copy)]
pub(super) struct SlaveRequest {
    below: i64,
    received: Instant,
}

impl Log {
    /// This broker would delete its log below this offset.
    pub(crate) fn wants_to_delete(&self) -> Option<i64> {
        let below = self.store.cleaner().wants_to_delete().get();
        self.has_log_below(below).then_some(below)
    }

    /// A slave would delete its log below this offset.
    pub(crate) fn slave_wants_to_delete(&self) -> Option<i64> {
        let request = (*self.slave_request.lock())?;
        (request.received.elapsed() < REQUEST_LIFE).then_some(request.below)
    }

    /// Notes the offset in a slave's acknowledgement.
    pub(crate) fn note_slave_wants_to_delete(&self, below: i64) {
        // With an offset beyond the end, the copies would be moved again and again.
        if self.has_log_below(below) && below <= self.end() {
            let received = Instant::now();
            *self.slave_request.lock() = Some(SlaveRequest { below, received });
        }
    }

    fn has_log_below(&self, offset: i64) -> bool {
        offset > 0 && offset > self.store.log().min_offset().get()
    }
}
