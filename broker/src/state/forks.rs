//! The table of the log's latest forks. A fork follows a restore, a power cut, or an election that has lost messages.

use minimq_journal::Fork;

use crate::base::RwLock;

const MAX_FORKS: usize = 8;

/// Sorted by log offset.
#[derive(Debug, Default)]
pub(crate) struct Forks(RwLock<Vec<Fork>>);

impl Forks {
    pub(crate) fn all(&self) -> Vec<Fork> {
        self.0.read().clone()
    }

    pub(crate) fn latest(&self) -> Option<Fork> {
        self.0.read().last().copied()
    }

    /// Adds a fork, or replaces the one at its offset.
    pub(crate) fn add(&self, fork: Fork) {
        let mut forks = self.0.write();
        match forks.binary_search_by_key(&fork.log_offset, |known| known.log_offset) {
            Ok(index) => forks[index] = fork,
            Err(index) => forks.insert(index, fork),
        }
        if forks.len() > MAX_FORKS {
            forks.remove(0);
        }
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
