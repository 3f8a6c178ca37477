//! Spreads a step of recovery over several threads. After a reboot, each queue costs a few small reads from the disk,
//! which can serve many of them at once.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::error::StoreError;

const MAX_THREADS: usize = 8;
/// Fewer items are not worth a thread. So a small store is recovered in order, on the caller's thread.
const MIN_ITEMS_PER_THREAD: usize = 256;

/// Calls `work` for each item. After an error, the remaining items may be left out.
pub(super) fn try_for_each<T: Sync>(
    items: &[T],
    work: impl Fn(&T) -> Result<(), StoreError> + Sync,
) -> Result<(), StoreError> {
    let next = AtomicUsize::new(0);
    let run = || {
        std::iter::from_fn(|| items.get(next.fetch_add(1, Ordering::Relaxed))).try_for_each(&work)
    };
    thread::scope(|scope| {
        // If a thread cannot be started, the others do its share.
        let threads: Vec<_> = (1..MAX_THREADS.min(items.len() / MIN_ITEMS_PER_THREAD))
            .filter_map(|_| thread::Builder::new().spawn_scoped(scope, run).ok())
            .collect();
        run()?;
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}
