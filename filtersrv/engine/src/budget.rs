//! The budget of one engine: its instances and their linear memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

#[derive(Debug)]
pub(crate) struct Budget {
    instances: AtomicUsize,
    max_instances: usize,
    memory: AtomicUsize,
    max_memory: usize,
}

impl Budget {
    pub(crate) fn new(max_instances: usize, max_memory: usize) -> Arc<Self> {
        Arc::new(Self {
            instances: AtomicUsize::new(0),
            max_instances,
            memory: AtomicUsize::new(0),
            max_memory,
        })
    }

    pub(crate) fn instances(&self) -> usize {
        self.instances.load(Ordering::Relaxed)
    }

    pub(crate) fn max_instances(&self) -> usize {
        self.max_instances
    }

    pub(crate) fn memory(&self) -> usize {
        self.memory.load(Ordering::Relaxed)
    }
}

fn try_add(counter: &AtomicUsize, amount: usize, limit: usize) -> bool {
    counter
        .fetch_update(Ordering::Relaxed, Ordering::Relaxed, |used| {
            used.checked_add(amount).filter(|sum| *sum <= limit)
        })
        .is_ok()
}

/// The part of the budget that one instance uses. Released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Arc<Budget>,
    memory: usize,
}

impl Reservation {
    /// Reserves one instance, without memory yet. `None` at the instance limit.
    pub(crate) fn acquire(budget: &Arc<Budget>) -> Option<Self> {
        try_add(&budget.instances, 1, budget.max_instances).then(|| Self {
            budget: budget.clone(),
            memory: 0,
        })
    }

    /// Returns `false` if all instances together would exceed the limit.
    pub(crate) fn grow_to(&mut self, bytes: usize) -> bool {
        let additional = bytes.saturating_sub(self.memory);
        let reserved = try_add(&self.budget.memory, additional, self.budget.max_memory);
        if reserved {
            self.memory += additional;
        }
        reserved
    }

    pub(crate) fn shrink_to(&mut self, bytes: usize) {
        let released = self.memory.saturating_sub(bytes);
        self.budget.memory.fetch_sub(released, Ordering::Relaxed);
        self.memory -= released;
    }

    pub(crate) fn memory(&self) -> usize {
        self.memory
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.memory.fetch_sub(self.memory, Ordering::Relaxed);
        self.budget.instances.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_and_memory_are_bounded_and_given_back() {
        let budget = Budget::new(2, 100);
        let mut first = Reservation::acquire(&budget).unwrap();
        let mut second = Reservation::acquire(&budget).unwrap();
        assert!(Reservation::acquire(&budget).is_none());
        assert!(first.grow_to(60));
        assert!(!second.grow_to(41));
        assert!(second.grow_to(40));
        assert_eq!((budget.instances(), budget.memory()), (2, 100));
        drop(first);
        assert_eq!((budget.instances(), budget.memory()), (1, 40));
        assert!(Reservation::acquire(&budget).unwrap().grow_to(60));
    }
}
