//! Corrections of store timestamps that come from a wrong wall clock.
//!
//! Say a broker's clock is a week behind, and is then set right. A message stored a minute ago now looks a week old,
//! and would expire prematurely. A `Correction` prevents that by saying that the timestamps in a range of the commit
//! log may be up to a week too early. It also has an upper bound for the corrected time, because adding a week to a
//! timestamp that was right could move it into the future.

use std::ops::Range;

const MAX_CORRECTIONS: usize = 64;

/// A range of the commit log whose messages may be younger than their store timestamps say.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Correction {
    pub offsets: Range<i64>,
    /// By how much the store times may be too early.
    pub behind_ms: i64,
    /// An upper bound for corrected timestamps: all messages in the range had been stored by this time.
    pub latest_ms: i64,
}

/// The corrections of a log, the oldest first. A correction never makes a message older.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Corrections(pub Vec<Correction>);

impl Corrections {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The latest time at which a message in `offsets` with the timestamp `stored_ms` may really have been stored. Each
    /// overlapping correction moves the timestamp forward by its `behind_ms`, but not beyond its `latest_ms`.
    pub fn corrected_ms(&self, offsets: Range<i64>, stored_ms: i64) -> i64 {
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
    pub fn add(&mut self, correction: Correction) {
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
