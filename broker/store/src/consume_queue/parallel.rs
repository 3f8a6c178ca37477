//! Spreads a step of recovery over several threads. After a reboot, each queue costs a few small reads, and a disk can
//! serve many reads at once.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use crate::error::StoreError;
use crate::io::Disk;

const MAX_THREADS: usize = 8;
/// A thread is worth starting only if it gets at least this many items. So a small store is recovered in order, on the
/// caller's thread.
const MIN_ITEMS_PER_THREAD: usize = 256;

/// Calls `work` for each item. After an error, the remaining items may be left out.
pub(super) fn try_for_each<T: Sync>(
    disk: &dyn Disk,
    items: &[T],
    work: impl Fn(&T) -> Result<(), StoreError> + Sync,
) -> Result<(), StoreError> {
    if disk.is_without_threads() {
        return items.iter().try_for_each(work);
    }
    let next = AtomicUsize::new(0);
    let run = || {
        std::iter::from_fn(|| items.get(next.fetch_add(1, Ordering::Relaxed))).try_for_each(&work)
    };
    thread::scope(|scope| {
        // Count from 1, because the caller's thread works too. If a thread cannot be started, the others do its share.
        let threads: Vec<_> = (1..MAX_THREADS.min(items.len() / MIN_ITEMS_PER_THREAD))
            .filter_map(|_| thread::Builder::new().spawn_scoped(scope, run).ok())
            .collect();
        run()?;
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::simulated::disk_without_threads;

    #[test]
    fn a_disk_without_threads_has_all_work_done_on_the_callers_thread() {
        let caller = thread::current().id();
        let items = [(); 1000 * MIN_ITEMS_PER_THREAD];
        let work = |(): &()| {
            assert_eq!(thread::current().id(), caller);
            Ok(())
        };
        try_for_each(&disk_without_threads(), &items, work).unwrap();
    }
}
