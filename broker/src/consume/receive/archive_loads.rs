//! The reads of the archive that a worker waits for.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::archive_reads::ARCHIVE_READ_TIMEOUT;

use super::queue_ref::QueueRef;

/// The reads of a worker that wait for the archive, by queue id and offset.
#[derive(Default)]
pub(super) struct ArchiveLoads {
    /// When each was first and last tried.
    pub(super) tried: BTreeMap<(QueueRef, i64), (Instant, Instant)>,
    /// The first one since the worker's last pause.
    awaited: Option<(QueueRef, i64)>,
}

impl ArchiveLoads {
    /// Notes a read that has to wait. Returns false if it has waited for too long.
    pub(super) fn may_wait(&mut self, read: (QueueRef, i64)) -> bool {
        let now = Instant::now();
        let (first, last) = self.tried.entry(read).or_insert((now, now));
        if now - *last >= ARCHIVE_READ_TIMEOUT {
            *first = now;
        }
        *last = now;
        let may_wait = now - *first < ARCHIVE_READ_TIMEOUT;
        if may_wait {
            self.awaited.get_or_insert(read);
        }
        may_wait
    }

    pub(super) fn take_awaited(&mut self) -> Option<(QueueRef, i64)> {
        self.tried
            .retain(|_, (_, last)| last.elapsed() < ARCHIVE_READ_TIMEOUT);
        self.awaited.take()
    }
}
