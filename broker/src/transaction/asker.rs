//! Which producer is asked next.

use std::sync::atomic::{AtomicUsize, Ordering};

/// Chooses the producer of a group that is asked next.
#[derive(Debug, Default)]
pub struct Asker {
    turn: AtomicUsize,
}

impl Asker {
    /// Counts the questions.
    pub(crate) fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }
}
