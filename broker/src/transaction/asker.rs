//! Round-robin choice of the producer that gets the next check.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Chooses which producer to ask. All producer groups share one counter.
#[derive(Debug, Default)]
pub(crate) struct Asker {
    counter: AtomicUsize,
}

impl Asker {
    /// The caller takes the result modulo the number of producers.
    pub(crate) fn next_index(&self) -> usize {
        self.counter.fetch_add(1, Ordering::Relaxed)
    }
}
