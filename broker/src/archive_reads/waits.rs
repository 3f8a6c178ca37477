//! Lets threads wait for the archive. The journal needs threads of the same pool, so a stalled archive may hold only a few, briefly.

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

use super::PATIENCE;

/// An eighth of the runtime's blocking pool.
const MOST_THREADS: usize = 64;
/// After a wait in which the archive has answered nobody, no thread waits for this long, or until it answers again.
const PAUSE: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct Waits {
    threads: Semaphore,
    /// When such a wait has ended, and the progress at that time.
    stall: Mutex<Option<(Instant, u64)>>,
}

impl Default for Waits {
    fn default() -> Self {
        Self {
            threads: Semaphore::new(MOST_THREADS),
            stall: Mutex::default(),
        }
    }
}

impl Waits {
    /// `progress` changes whenever the archive answers a read.
    pub(super) fn wait<T>(
        &self,
        patience: Duration,
        progress: impl Fn() -> u64,
        read: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let mut read = pin!(read);
        if let Some(cached) = read.as_mut().now_or_never() {
            return cached;
        }
        // The simulation has one thread, which must also run the read.
        #[cfg(test)]
        if crate::base::time::SIMULATED.get().is_some() {
            return Err(unanswered());
        }
        let before = progress();
        if self
            .stall
            .lock()
            .is_some_and(|(since, seen)| seen == before && since.elapsed() < PAUSE)
        {
            return Err(unanswered());
        }
        let Ok(_thread) = self.threads.try_acquire() else {
            return Err(io::Error::other(format!(
                "{MOST_THREADS} requests already wait for it: try again later"
            )));
        };
        may_block(|| block_on(read, patience)).unwrap_or_else(|| {
            if patience >= PATIENCE {
                *self.stall.lock() = Some((Instant::now(), before));
            }
            Err(unanswered())
        })
    }
}

pub(crate) fn unanswered() -> io::Error {
    io::Error::new(
        io::ErrorKind::TimedOut,
        "no answer in time: try again, or see `mqadmin archive describe`",
    )
}

/// Unlike the runtime's `block_on`, this works on any thread, and while the runtime shuts down.
fn block_on<F: Future>(mut future: Pin<&mut F>, patience: Duration) -> Option<F::Output> {
    let begun = Instant::now();
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        thread::park_timeout(patience.checked_sub(begun.elapsed())?);
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
