//! Decides when a read that waits for the archive times out. A worker does not block while messages are loaded: it
//! retries the read later.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::archive_reads::ARCHIVE_READ_TIMEOUT;

use super::queue_ref::QueueRef;

/// The waiting reads of one worker, each identified by `(queue, queue offset)`.
#[derive(Default)]
pub(super) struct ArchiveLoads {
    /// When each read was first and last attempted.
    pub(super) attempts: BTreeMap<(QueueRef, i64), (Instant, Instant)>,
    /// The first read that has had to wait since the last call of `take_next_to_await`.
    next_to_await: Option<(QueueRef, i64)>,
}

impl ArchiveLoads {
    /// Records that a read found its messages not loaded yet. Returns false if it has timed out.
    pub(super) fn record_attempt(&mut self, read: (QueueRef, i64)) -> bool {
        let now = Instant::now();
        let (first_attempt, last_attempt) = self.attempts.entry(read).or_insert((now, now));
        let is_new_wait = now - *last_attempt >= ARCHIVE_READ_TIMEOUT;
        if is_new_wait {
            *first_attempt = now;
        }
        *last_attempt = now;
        let may_wait = now - *first_attempt < ARCHIVE_READ_TIMEOUT;
        if may_wait {
            self.next_to_await.get_or_insert(read);
        }
        may_wait
    }

    /// Takes `next_to_await`, and forgets the reads that were not attempted for a whole timeout.
    pub(super) fn take_next_to_await(&mut self) -> Option<(QueueRef, i64)> {
        self.attempts
            .retain(|_, (_, last_attempt)| last_attempt.elapsed() < ARCHIVE_READ_TIMEOUT);
        self.next_to_await.take()
    }
}
