//! Computes the age of messages for retention, from their store timestamps and the corrections for wrong clocks.

use std::ops::Range;

use minimq_journal::Corrections;

/// A correction's `latest_ms` is the time by which all its messages had been stored. Another broker's correction is
/// ignored if that time is more than this far in the future, because the two brokers' clocks then disagree.
const MAX_AHEAD_MS: i64 = 24 * 3_600_000;

pub(crate) struct AgeCalculator {
    pub(crate) now_ms: i64,
    pub(crate) corrections: Corrections,
}

impl AgeCalculator {
    /// Adds another broker's corrections. A clock jump that both brokers have seen is then corrected twice, which makes
    /// messages look too young. The error is bounded, since no timestamp moves beyond a correction's `latest_ms`.
    pub(crate) fn add_corrections(&mut self, others: Corrections) {
        let limit_ms = self.now_ms.saturating_add(MAX_AHEAD_MS);
        let all = &mut self.corrections.0;
        all.extend(
            others
                .0
                .into_iter()
                .filter(|other| other.latest_ms <= limit_ms),
        );
        all.sort_by_key(|correction| correction.latest_ms);
    }

    /// The age of a message in this range of the log, counted from the latest time at which it may have been stored.
    pub(crate) fn age_ms(&self, offsets: Range<i64>, stored_ms: i64) -> i64 {
        self.now_ms
            .saturating_sub(self.corrections.corrected_ms(offsets, stored_ms))
    }
}
