//! Lets synchronous code block on a read of the archive, with a thread limit and a circuit breaker. The broker's
//! metadata writes use the same blocking pool, so reads of a stalled archive must neither take many of its threads nor
//! keep them for long.

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::base::{Mutex, may_block};

use super::ARCHIVE_READ_TIMEOUT;

/// An eighth of the runtime's blocking pool.
const MAX_BLOCKED_THREADS: usize = 64;
/// If a read times out and the archive has answered no other read meanwhile, uncached reads fail at once for this long,
/// or until the archive answers again.
const FAIL_FAST_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct BlockingReads {
    threads: Semaphore,
    /// When a read last stalled, and the value of `wait`'s `progress` at the start of that read. A read has stalled if
    /// it times out after at least `ARCHIVE_READ_TIMEOUT`.
    last_stall: Mutex<Option<(Instant, u64)>>,
}

impl Default for BlockingReads {
    fn default() -> Self {
        Self {
            threads: Semaphore::new(MAX_BLOCKED_THREADS),
            last_stall: Mutex::default(),
        }
    }
}

impl BlockingReads {
    /// `progress` returns a counter that changes whenever the archive answers a read.
    pub(super) fn wait<T>(
        &self,
        timeout: Duration,
        progress: impl Fn() -> u64,
        read: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let mut read = pin!(read);
        if let Some(cached) = read.as_mut().now_or_never() {
            return cached;
        }
        // The test simulation has only one thread. Blocking it would keep the read from ever completing.
        #[cfg(test)]
        if crate::base::time::SIMULATED.get().is_some() {
            return Err(archive_timeout_error());
        }
        let progress_before = progress();
        // The circuit breaker is open: the archive has answered nothing since a recent stall began.
        if self
            .last_stall
            .lock()
            .is_some_and(|(since, progress_at_stall)| {
                progress_at_stall == progress_before && since.elapsed() < FAIL_FAST_PERIOD
            })
        {
            return Err(archive_timeout_error());
        }
        let Ok(_permit) = self.threads.try_acquire() else {
            return Err(io::Error::other(format!(
                "{MAX_BLOCKED_THREADS} requests already wait for it: try again later"
            )));
        };
        may_block(|| block_on(read, timeout)).unwrap_or_else(|| {
            // A shorter timeout does not prove that the archive has stalled.
            if timeout >= ARCHIVE_READ_TIMEOUT {
                *self.last_stall.lock() = Some((Instant::now(), progress_before));
            }
            Err(archive_timeout_error())
        })
    }
}

pub(crate) fn archive_timeout_error() -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        "no answer in time: try again, or see `mqadmin archive describe`",
    )
}

/// Blocks until `future` completes; `None` on timeout. Unlike tokio's `block_on`, this works on any thread, and while
/// the runtime shuts down.
fn block_on<F: Future>(mut future: Pin<&mut F>, timeout: Duration) -> Option<F::Output> {
    let started = Instant::now();
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        thread::park_timeout(timeout.checked_sub(started.elapsed())?);
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
