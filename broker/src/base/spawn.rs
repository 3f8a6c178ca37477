//! Helpers for background tasks.

use std::time::Duration;

use futures_util::FutureExt;
use tokio_util::sync::CancellationToken;

/// Spawns a detached task. The future is boxed so that tokio's generic task code is compiled once, rather than for each
/// future type.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task.boxed());
}

/// Sleeps for `duration` and returns `true`. Returns `false` as soon as the broker stops.
pub(crate) async fn sleep_unless_stopping(
    stopping: &CancellationToken,
    duration: Duration,
) -> bool {
    let sleep = tokio::time::sleep(duration);
    stopping.run_until_cancelled(sleep).await.is_some()
}
