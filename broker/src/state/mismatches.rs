//! The mismatches that filter servers have reported for one attached expression.

use minimq_protocol::internal::sql::MismatchReport;

/// About this many of the latest messages decide on the warning, so that it follows a producer that changes its format.
const RECENT_MESSAGES: i64 = 500;
/// Fewer messages say too little, for example about an optional property.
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
        if self.current.checked >= RECENT_MESSAGES {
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
            return Some(missing.sentence(self.total.checked));
        }
        let mut recent = self.previous.clone();
        recent.add(&self.current);
        let main = recent
            .kinds
            .iter()
            .find(|kind| !kind.is_missing_property())?;
        (recent.mistyped * 2 > recent.checked).then(|| main.sentence(recent.checked))
    }
}
