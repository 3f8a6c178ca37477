//! [`Shutdown`]: begun by the first caller, awaited by all.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio_util::sync::{CancellationToken, DropGuard};

#[derive(Default)]
pub(crate) struct Shutdown {
    has_begun: AtomicBool,
    ended: CancellationToken,
}

impl Shutdown {
    /// Only the first caller gets a guard, for the task that does the work. The shutdown ends when it is dropped.
    pub(crate) fn begin(&self) -> Option<DropGuard> {
        let is_first = !self.has_begun.swap(true, Ordering::AcqRel);
        is_first.then(|| self.ended.clone().drop_guard())
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.has_begun.load(Ordering::Acquire)
    }

    pub(crate) async fn ended(&self) {
        self.ended.cancelled().await;
    }
}
