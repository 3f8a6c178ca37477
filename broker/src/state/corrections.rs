//! Computes the age of messages for retention when their store timestamps come from a wrong wall clock.
//!
//! Say a broker's clock is a week behind, and is then set right. A message stored a minute ago now looks a week old,
//! and would expire prematurely. A `Correction` prevents that: it says that the timestamps in a range of the commit log
//! may be up to a week too early. Messages in that range whose timestamps were right would be shifted too, possibly
//! into the future, so a correction also has an upper bound for the shifted time.

use std::ops::Range;

/// Beyond this number, the oldest corrections are merged.
const MAX_CORRECTIONS: usize = 64;
/// Another broker's correction is ignored if its `latest_ms` is further than this in the future: that broker's clock
/// then disagrees with the local one.
const MAX_AHEAD_MS: i64 = 24 * 3_600_000;

/// A range of the commit log whose messages may be younger than their store timestamps say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Correction {
    pub(crate) offsets: Range<i64>,
    /// By how much the store times may be too early.
    pub(crate) behind_ms: i64,
    /// An upper bound for corrected timestamps: all messages in the range had been stored by this time.
    pub(crate) latest_ms: i64,
}

/// The corrections of a log, the oldest first. A correction never makes a message older.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Corrections(pub(crate) Vec<Correction>);

impl Corrections {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The latest time at which a message in `offsets` with the timestamp `stored_ms` may really have been stored. Each
    /// overlapping correction moves the timestamp forward by its `behind_ms`, but not beyond its `latest_ms`.
    pub(crate) fn corrected_ms(&self, offsets: Range<i64>, stored_ms: i64) -> i64 {
        self.0
            .iter()
            .filter(|correction| {
                correction.offsets.start < offsets.end && offsets.start < correction.offsets.end
            })
            .fold(stored_ms, |time_ms, correction| {
                time_ms
                    .saturating_add(correction.behind_ms)
                    .min(correction.latest_ms)
                    .max(time_ms)
            })
    }

    /// Appends a correction. If there are then too many, merges the two oldest into one that covers both ranges and
    /// both shifts, which can only delay expiry.
    pub(crate) fn add(&mut self, correction: Correction) {
        if !correction.offsets.is_empty() {
            self.0.push(correction);
        }
        if self.0.len() > MAX_CORRECTIONS {
            let oldest = self.0.remove(0);
            let next = &mut self.0[0];
            next.offsets = next.offsets.start.min(oldest.offsets.start)
                ..next.offsets.end.max(oldest.offsets.end);
            next.behind_ms = next.behind_ms.saturating_add(oldest.behind_ms);
            next.latest_ms = next.latest_ms.max(oldest.latest_ms);
        }
    }
}

/// A trusted current time, with the corrections needed to compute message ages from it.
pub(crate) struct AgeCalculator {
    pub(crate) now_ms: i64,
    pub(crate) corrections: Corrections,
}

impl AgeCalculator {
    /// Adds another broker's corrections. A clock jump that both brokers have seen is applied twice, but never moves a
    /// timestamp beyond `latest_ms`.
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

    /// The minimum age of a message with this store timestamp in this range of the log.
    pub(crate) fn age_ms(&self, offsets: Range<i64>, stored_ms: i64) -> i64 {
        self.now_ms
            .saturating_sub(self.corrections.corrected_ms(offsets, stored_ms))
    }
}
