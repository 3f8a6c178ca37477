//! Refuses requests, and explains why, while a damaged range of the commit log awaits repair from another member.

use std::ops::Range;

use minimq_protocol::refusal::RefusalKind;

use crate::base::Refusal;

use super::Log;

impl Log {
    /// The operator message for the first unrepaired damaged range. While there is such a range, this broker's consume
    /// queues may lack messages that another member has.
    pub(crate) fn unrepaired_damage(&self) -> Option<String> {
        Some(awaiting_repair_message(
            &self.store.log_store().damage().first_unrepaired()?,
        ))
    }

    /// Fails while the commit log is damaged, or the journal has a gap. Call this before an operation that needs
    /// complete data: serving a consumer or a backup, or becoming master.
    pub(crate) fn refuse_while_damaged(&self) -> Result<(), Refusal> {
        let journal_gap = self
            .journal
            .gap()
            .map(|journal_gap| journal_gap.operator_message());
        match journal_gap.or_else(|| self.unrepaired_damage()) {
            Some(reason) => Err(Refusal::unavailable(RefusalKind::StoreFailed, reason)),
            None => Ok(()),
        }
    }
}

pub(crate) fn awaiting_repair_message(damaged_range: &Range<i64>) -> String {
    format!(
        "the log is damaged from offset {} to {}, and a member of this broker's set that may have a sound copy does \
         not answer. Start the name servers and the other members. If those members are gone for good, set \
         skipDamagedRecords=true, which gives up the damaged messages",
        damaged_range.start, damaged_range.end
    )
}
