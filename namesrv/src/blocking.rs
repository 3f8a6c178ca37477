//! Runs work that may block its thread.

use std::cell::Cell;

use tokio::task::JoinError;

thread_local! {
    /// Makes `in_thread` run its work on the calling thread. A simulation sets this, because other threads would keep
    /// it from being reproducible.
    pub(crate) static RUNS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work` on a blocking thread. Fails if `work` panics, or the runtime shuts down.
pub(crate) async fn in_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if RUNS_INLINE.get() {
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await
}
