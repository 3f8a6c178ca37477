//! Tracks the reads of a POP worker (the task that serves one group and topic) whose messages are still being loaded
//! from the archive. The worker retries such reads instead of blocking, and this file decides when they time out.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::archive_reads::ARCHIVE_READ_TIMEOUT;

use super::queue_ref::QueueRef;

/// The reads of a worker that wait for the archive, by queue id and offset.
#[derive(Default)]
pub(super) struct ArchiveLoads {
    /// When each read was first and last attempted.
    pub(super) attempts: BTreeMap<(QueueRef, i64), (Instant, Instant)>,
    /// The read whose load the worker awaits next: the first one recorded since `take_awaited`.
    awaited: Option<(QueueRef, i64)>,
}

impl ArchiveLoads {
    /// Records an attempt at a read that has to wait. Returns false if the read has timed out.
    pub(super) fn may_wait(&mut self, read: (QueueRef, i64)) -> bool {
        let now = Instant::now();
        let (first_attempt, last_attempt) = self.attempts.entry(read).or_insert((now, now));
        // A read that was not attempted for a whole timeout starts afresh.
        if now - *last_attempt >= ARCHIVE_READ_TIMEOUT {
            *first_attempt = now;
        }
        *last_attempt = now;
        let may_wait = now - *first_attempt < ARCHIVE_READ_TIMEOUT;
        if may_wait {
            self.awaited.get_or_insert(read);
        }
        may_wait
    }

    pub(super) fn take_awaited(&mut self) -> Option<(QueueRef, i64)> {
        self.attempts
            .retain(|_, (_, last_attempt)| last_attempt.elapsed() < ARCHIVE_READ_TIMEOUT);
        self.awaited.take()
    }
}
