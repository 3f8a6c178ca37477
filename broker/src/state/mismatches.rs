//! Sums up the *mismatches* that filter servers report, and derives a warning for operators. In a mismatch, a group's
//! filter expression refers to a property that a message lacks, or that has a value of the wrong type.

use minimq_protocol::filter::mismatches::MismatchReport;

/// The number of evaluated messages that fill a counting window. The warning about wrong types uses only the current
/// and the previous window, so it appears or clears soon after a producer changes its message format.
const WINDOW_MESSAGES: i64 = 500;
/// Minimum sample for a warning. In a smaller sample, an optional property could be absent by chance.
const MIN_MESSAGES: i64 = 20;

#[derive(Debug, Default)]
pub(crate) struct Mismatches {
    pub(crate) total: MismatchReport,
    /// The last full window.
    previous: MismatchReport,
    current: MismatchReport,
}

impl Mismatches {
    pub(crate) fn add(&mut self, batch: &MismatchReport) {
        self.total.add(batch);
        self.current.add(batch);
        if self.current.checked >= WINDOW_MESSAGES {
            self.previous = std::mem::take(&mut self.current);
        }
    }

    /// Warns of a property that no message has had. Otherwise warns of the most frequent type mismatch, if more than
    /// half of the recent messages had a value of the wrong type.
    pub(crate) fn warning(&self) -> Option<String> {
        if self.total.checked < MIN_MESSAGES {
            return None;
        }
        // `kinds` is sorted with the most frequent first, and lists a missing property only if every message lacked it.
        if let Some(missing) = self
            .total
            .kinds
            .iter()
            .find(|kind| kind.is_missing_property())
        {
            return Some(missing.describe(self.total.checked));
        }
        let mut recent = self.previous.clone();
        recent.add(&self.current);
        let most_frequent = recent
            .kinds
            .iter()
            .find(|kind| !kind.is_missing_property())?;
        let is_majority_mistyped = recent.mistyped * 2 > recent.checked;
        is_majority_mistyped.then(|| most_frequent.describe(recent.checked))
    }
}
