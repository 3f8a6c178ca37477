//! The transactions that have ended.

use std::ops::Range;

use crate::base::Mutex;

use super::ranges::Ranges;

/// So many ranges of ended transactions are remembered after their first half messages are deleted. A gap between two is a
/// transaction that is open or was given up.
const OLD_RANGES: usize = 1 << 16;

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
        self.0.swap(&other.0);
    }
}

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
