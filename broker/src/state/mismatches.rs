//! Counts the messages that do not fit a consumer group's filter expression, because a property is missing or a value
//! has the wrong type. Filter servers report these mismatches for each batch; this file sums them up and derives a
//! warning for operators.

use minimq_protocol::internal::sql::MismatchReport;

/// Size of a window. The warning depends on the last two windows, so that it follows a producer that changes its
/// format.
const WINDOW_MESSAGES: i64 = 500;
/// Minimum sample for a warning. Fewer messages say too little, for example about an optional property.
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

    /// Describes a property that no message has had, or else the main mismatch if most recent messages had one.
    pub(crate) fn warning(&self) -> Option<String> {
        if self.total.checked < MIN_MESSAGES {
            return None;
        }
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
        let main = recent
            .kinds
            .iter()
            .find(|kind| !kind.is_missing_property())?;
        (recent.mistyped * 2 > recent.checked).then(|| main.describe(recent.checked))
    }
}
