//! What is remembered of transactions: by the broker, and by a connection during a read.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use minimq_protocol::Command;
use parking_lot::Mutex;

use crate::ranges::Ranges;

/// So many ranges of ended transactions are remembered after their first half messages are deleted. A gap between two is a
/// transaction that is open or was given up.
const OLD_RANGES: usize = 1 << 16;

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

/// The transactions that have ended, by the queue offset of their first half message.
#[derive(Debug, Default)]
pub(crate) struct Ended(Mutex<Ranges>);

impl Ended {
    pub(crate) fn contains(&self, first: i64) -> bool {
        self.0.lock().contains(first)
    }

    pub(crate) fn insert(&self, range: Range<i64>) {
        self.0.lock().insert(range);
    }

    /// The half messages below this offset are deleted. Their copies may not be, so only the oldest of many are forgotten.
    pub(crate) fn forget_below(&self, first: i64) {
        let all = &mut *self.0.lock();
        let mut old = all
            .ranges()
            .into_iter()
            .rev()
            .filter(|range| range.end <= first);
        if let Some(last) = old.nth(OLD_RANGES) {
            all.forget_below(last.end);
        }
    }

    /// The offset after the last one that has ended.
    pub(crate) fn end(&self) -> i64 {
        self.0.lock().end()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.end() == 0
    }

    pub(crate) fn ranges(&self) -> Vec<Range<i64>> {
        self.0.lock().ranges()
    }

    /// Exchanges the content with that of a table that nobody else uses.
    pub(crate) fn swap(&self, other: &Self) {
        std::mem::swap(&mut *self.0.lock(), &mut *other.0.lock());
    }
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

/// The type of a released field of the broker. The journal has what it stood for.
#[derive(Debug, Default)]
pub struct CopiesWaiting;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_transactions_merge_into_ranges() {
        let ended = Ended::default();
        for first in [5, 1, 2, 7, 2] {
            ended.insert(first..first + 1);
        }
        assert_eq!(ended.ranges(), [1..3, 5..6, 7..8]);
        assert_eq!(
            [0, 1, 2, 3, 7, 8].map(|first| ended.contains(first)),
            [false, true, true, false, true, false]
        );
        ended.insert(6..7);
        assert_eq!(ended.ranges(), [1..3, 5..8]);
        ended.forget_below(3);
        assert!(ended.contains(1), "a copy of it may still be in the log");
        let many = (0..OLD_RANGES as i64 - 1).map(|number| 10 + 2 * number);
        many.for_each(|first| ended.insert(first..first + 1));
        ended.forget_below(i64::MAX);
        assert!(!ended.contains(1) && ended.contains(5));
    }
}
