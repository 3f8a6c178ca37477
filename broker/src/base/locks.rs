//! Wrappers for `Mutex` and `RwLock` that prevent deadlocks by a fixed lock order. Debug builds assert the order.
//!
//! A thread that holds a lock may only wait for a lock of a higher [`rank`]. Most locks have the default rank `LEAF`,
//! above which there is only `QUEUE_START`. The store's append and dispatch locks are not checked. They rank between
//! [`rank::SLAVES`] and [`rank::ARRIVALS`], because an append may dispatch its message and wake consumers on the
//! caller's thread.
//!
//! No ranked lock is held across an `await`; the guards are not `Send`. The following async locks are held across an
//! `await`, and so must be taken before any ranked lock:
//!
//! * the lock for an operator's promotion of a slave, and after it the lock for any role change (`ha/transition.rs`);
//! * the lock for restoring a master's log from a slave, and after it the lock for appending replicated data
//!   (`ha/restore.rs`, `ha/master.rs`);
//! * the lock for changing the archive (`archiver/mod.rs`);
//! * the lock for applying or changing the catalog (`catalog/mod.rs`);
//! * the lock of the budget for reading old messages (`consume/pull/old_reads.rs`);
//! * the lock for loading a filter into a filter server (`state/deployed.rs`).

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::time::Duration;

/// The ranks, outermost first.
pub(crate) mod rank {
    /// Held while an operator's request handles dead letters, or moves a group's offset in one queue.
    pub(crate) const DEAD_LETTERS: u8 = 1;
    /// Held while a dead letter is stored.
    pub(crate) const RECENT_DEAD_LETTERS: u8 = 2;
    /// Held while scheduled messages are delivered.
    pub(crate) const SCHEDULE: u8 = 3;
    /// Held while a change is written to the journal. It serialises all changes to the tables.
    pub(crate) const JOURNAL: u8 = 4;
    /// Held while a state table is written to its file in `config/`.
    pub(crate) const FILE: u8 = 5;
    /// The deduplication windows. They can share a rank with `FILE`, because no thread holds both.
    pub(crate) const DEDUP: u8 = FILE;
    /// The set of in-sync slaves, which determines the store's high watermark.
    pub(crate) const SLAVES: u8 = 6;
    /// The consumers to wake for the current batch of dispatched messages.
    pub(crate) const ARRIVALS: u8 = 7;
    /// The lock of a table whose holder may also take a `LEAF` lock, for example on an entry or on another table.
    pub(crate) const TABLE: u8 = 8;
    pub(crate) const LEAF: u8 = 9;
    /// The tables with the start offsets of archived queues. They rank last because the store's reader uses them, and
    /// may be called under any lock.
    pub(crate) const QUEUE_START: u8 = 10;
}

thread_local! {
    /// The rank of each lock that this thread holds, and the type name of its guard.
    static HELD: RefCell<Vec<(u8, &'static str)>> = const { RefCell::new(Vec::new()) };
}

fn assert_order<T>(rank: u8) {
    if cfg!(debug_assertions) {
        let conflicting = HELD.try_with(|held| {
            held.borrow()
                .iter()
                .copied()
                .find(|(held_rank, _)| *held_rank >= rank)
        });
        if let Ok(Some((_, held))) = conflicting {
            panic!(
                "{} is locked while {held} is held: see base/locks.rs",
                std::any::type_name::<T>()
            );
        }
    }
}

/// A lock guard that, in debug builds, lists its rank in `HELD` until it is dropped.
pub(crate) struct Guard<G, const RANK: u8>(G);

impl<G, const RANK: u8> Guard<G, RANK> {
    fn new(guard: G) -> Self {
        if cfg!(debug_assertions) {
            let _ =
                HELD.try_with(|held| held.borrow_mut().push((RANK, std::any::type_name::<G>())));
        }
        Self(guard)
    }
}

impl<G, const RANK: u8> Drop for Guard<G, RANK> {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            let _ = HELD.try_with(|held| {
                let held = &mut *held.borrow_mut();
                if let Some(at) = held.iter().rposition(|(rank, _)| *rank == RANK) {
                    held.remove(at);
                }
            });
        }
    }
}

impl<G: Deref, const RANK: u8> Deref for Guard<G, RANK> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.0
    }
}

impl<G: DerefMut, const RANK: u8> DerefMut for Guard<G, RANK> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.0
    }
}

pub(crate) type MutexGuard<'m, T, const RANK: u8> = Guard<parking_lot::MutexGuard<'m, T>, RANK>;

impl<T, const RANK: u8> MutexGuard<'_, T, RANK> {
    /// Hands the lock to a waiting thread, if there is one, and then takes it again.
    pub(crate) fn bump(guard: &mut Self) {
        parking_lot::MutexGuard::bump(&mut guard.0);
    }

    /// Runs `work` without the lock.
    #[cfg(test)]
    pub(crate) fn unlocked(guard: &mut Self, work: impl FnOnce()) {
        let held = HELD.take();
        parking_lot::MutexGuard::unlocked(&mut guard.0, work);
        HELD.set(held);
    }
}

#[derive(Debug, Default)]
pub(crate) struct Mutex<T, const RANK: u8 = { rank::LEAF }>(parking_lot::Mutex<T>);

impl<T, const RANK: u8> Mutex<T, RANK> {
    pub(crate) const fn new(content: T) -> Self {
        Self(parking_lot::Mutex::new(content))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T, RANK> {
        assert_order::<T>(RANK);
        Guard::new(self.0.lock())
    }

    /// Swaps the contents of two locks. `other` must not be shared, since its rank is not checked.
    pub(crate) fn swap(&self, other: &Self) {
        std::mem::swap(&mut *self.lock(), &mut *other.0.lock());
    }

    /// Never blocks, so the lock order is not checked.
    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, T, RANK>> {
        self.0.try_lock().map(Guard::new)
    }

    pub(crate) fn try_lock_for(&self, time: Duration) -> Option<MutexGuard<'_, T, RANK>> {
        assert_order::<T>(RANK);
        self.0.try_lock_for(time).map(Guard::new)
    }
}

#[derive(Debug, Default)]
pub(crate) struct RwLock<T, const RANK: u8 = { rank::LEAF }>(parking_lot::RwLock<T>);

impl<T, const RANK: u8> RwLock<T, RANK> {
    pub(crate) const fn new(content: T) -> Self {
        Self(parking_lot::RwLock::new(content))
    }

    /// Swaps the contents of two locks. `other` must not be shared, since its rank is not checked.
    pub(crate) fn swap(&self, other: &Self) {
        std::mem::swap(&mut *self.write(), &mut *other.0.write());
    }

    pub(crate) fn read(&self) -> Guard<parking_lot::RwLockReadGuard<'_, T>, RANK> {
        assert_order::<T>(RANK);
        Guard::new(self.0.read())
    }

    pub(crate) fn write(&self) -> Guard<parking_lot::RwLockWriteGuard<'_, T>, RANK> {
        assert_order::<T>(RANK);
        Guard::new(self.0.write())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_may_be_taken_in_order_and_freed_in_any() {
        let journal = Mutex::<(), { rank::JOURNAL }>::default();
        let leaf = RwLock::<()>::default();
        let outer = journal.lock();
        let inner = leaf.read();
        drop(outer);
        assert!(journal.try_lock().is_some());
        drop(inner);
        drop(journal.lock());
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "u8 is locked while")]
    fn a_lock_against_the_order_is_noticed_without_a_deadlock() {
        let journal = Mutex::<u8, { rank::JOURNAL }>::default();
        let leaf = Mutex::<()>::default();
        let _inner = leaf.lock();
        drop(journal.lock());
    }
}
