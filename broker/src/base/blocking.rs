//! Work that waits for the disk or for a lock, and so must not hold up the threads of the runtime.

use futures_util::FutureExt;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinError;

/// Runs blocking work on the current thread. On a multi-threaded tokio runtime, the thread's other tasks first move to
/// another worker thread.
pub(crate) fn may_block<R>(work: impl FnOnce() -> R) -> R {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Runs blocking work on tokio's blocking pool. Fails if the work panics or the runtime shuts down.
pub(crate) async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    // The deterministic simulation test runs on one thread, so that a seed always gives the same run.
    #[cfg(test)]
    if super::time::SIMULATED.get().is_some() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await
}

/// Like [`in_thread`], but on a thread that ends with the work. Use it for repeated work with large buffers. The
/// allocator keeps freed buffers for as long as their thread lives, so each thread of the pool would keep some.
pub(crate) async fn in_new_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    #[cfg(test)]
    if super::time::SIMULATED.get().is_some() {
        return Ok(work());
    }
    // A thread of the pool joins the new thread, so that the runtime's shutdown waits for the work.
    in_thread(|| {
        let result = std::thread::spawn(work).join();
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
    .await
}

/// Blocks the current thread until `future` completes. A future that is already ready returns without blocking, so the
/// single-threaded simulation test can call this too.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = std::pin::pin!(future);
    let ready = future.as_mut().now_or_never();
    ready.unwrap_or_else(|| Handle::current().block_on(future))
}
