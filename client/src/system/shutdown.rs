//! [`Shutdown`]: coordinates concurrent calls to shut down a client or producer. The first caller starts the work, and
//! all callers wait for its end.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio_util::sync::{CancellationToken, DropGuard};

#[derive(Default)]
pub(crate) struct Shutdown {
    has_started: AtomicBool,
    ended: CancellationToken,
}

impl Shutdown {
    /// Only the first caller gets a guard, which it must drop when the work is done.
    pub(crate) fn begin(&self) -> Option<DropGuard> {
        let is_first = !self.has_started.swap(true, Ordering::AcqRel);
        is_first.then(|| self.ended.clone().drop_guard())
    }

    pub(crate) fn has_started(&self) -> bool {
        self.has_started.load(Ordering::Acquire)
    }

    pub(crate) async fn wait_until_ended(&self) {
        self.ended.cancelled().await;
    }
}
