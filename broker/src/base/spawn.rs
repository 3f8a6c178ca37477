//! Starts tasks.

use futures_util::FutureExt;

/// Starts a task that nobody waits for. It is boxed, because tokio's code for a task is otherwise compiled again for each caller.
pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task.boxed());
}
