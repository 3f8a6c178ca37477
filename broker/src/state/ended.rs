//! The set of transactions that have ended, so that none is committed or rolled back twice.
//!
//! The broker may append copies of a half message while the transaction is open, so a transaction is identified by the
//! queue offset of its *first* half message. The set is stored as ranges of those offsets.

use std::ops::Range;

use crate::base::Mutex;

use super::ranges::Ranges;

/// Maximum number of ranges that are kept for deleted half messages. Consecutive ended transactions share a range; only
/// an open or abandoned transaction separates two ranges.
const MAX_OLD_RANGES: usize = 1 << 16;

#[derive(Debug, Default)]
pub(crate) struct EndedTransactions(Mutex<Ranges>);

impl EndedTransactions {
    pub(crate) fn contains(&self, first_half_offset: i64) -> bool {
        self.0.lock().contains(first_half_offset)
    }

    pub(crate) fn insert(&self, range: Range<i64>) {
        self.0.lock().insert(range);
    }

    /// Limits the memory for transactions below `min_offset`, whose first half messages have been deleted. The newest
    /// `MAX_OLD_RANGES` of their ranges are kept, because a later copy of such a message may still exist, and must not
    /// be committed again.
    pub(crate) fn forget_below(&self, min_offset: i64) {
        let ended = &mut *self.0.lock();
        let mut old_ranges = ended
            .ranges()
            .into_iter()
            .rev()
            .filter(|range| range.end <= min_offset);
        if let Some(newest_to_forget) = old_ranges.nth(MAX_OLD_RANGES) {
            ended.forget_below(newest_to_forget.end);
        }
    }

    /// The offset after the highest ended transaction, or 0.
    pub(crate) fn end(&self) -> i64 {
        self.0.lock().end()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.end() == 0
    }

    pub(crate) fn ranges(&self) -> Vec<Range<i64>> {
        self.0.lock().ranges()
    }

    pub(crate) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ended_transactions_merge_into_ranges() {
        let ended = EndedTransactions::default();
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
        // Together with the two ranges above, this makes one range more than is kept.
        let many = (0..MAX_OLD_RANGES as i64 - 1).map(|number| 10 + 2 * number);
        many.for_each(|first| ended.insert(first..first + 1));
        ended.forget_below(i64::MAX);
        assert!(!ended.contains(1) && ended.contains(5));
    }
}
