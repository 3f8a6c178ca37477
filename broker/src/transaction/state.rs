//! What is remembered of transactions: by the broker between rounds, and by a connection during a read.

use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use minimq_protocol::Command;
use parking_lot::Mutex;

/// Chooses the producer of a group that is asked next.
#[derive(Debug, Default)]
pub struct Asker {
    turn: AtomicUsize,
}

impl Asker {
    /// Counts the questions.
    pub(super) fn next_turn(&self) -> usize {
        self.turn.fetch_add(1, Ordering::Relaxed)
    }
}

/// Half messages whose copy waits for the end of its own immunity time, by the queue offset of the original. Progress
/// does not pass their op messages. This is only in memory: after a restart, a producer may be asked once more than
/// necessary.
#[derive(Debug, Default)]
pub struct CopiesWaiting {
    pub(super) first_of: Mutex<HashSet<i64>>,
}

/// Ends of transactions of one read.
#[derive(Debug, Default)]
pub struct Ends {
    pub(super) commands: Vec<Command>,
}

impl Ends {
    /// Keeps one for the end of the read.
    pub fn push(&mut self, command: Command) {
        self.commands.push(command);
    }

    /// Whether the read held none.
    pub fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }
}
