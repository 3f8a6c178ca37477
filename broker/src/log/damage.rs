//! What a broker refuses and says while a damaged part of its log waits for a copy from another member of its set.

use std::ops::Range;

use minimq_protocol::refusal::RefusalKind;

use crate::base::Refusal;

use super::Log;

impl Log {
    /// Why the queues may lack messages that another member has.
    pub(crate) fn why_unrepaired(&self) -> Option<String> {
        Some(waits_for_copy(
            &self.store.log_store().damage().first_unrepaired()?,
        ))
    }

    /// Refuses what needs the right tables and all messages: serving a consumer, a backup, or becoming master.
    pub(crate) fn refuse_while_damaged(&self) -> Result<(), Refusal> {
        let gap = self.journal.gap().map(|gap| gap.trouble());
        match gap.or_else(|| self.why_unrepaired()) {
            Some(reason) => Err(Refusal::unavailable(RefusalKind::StoreFailed, reason)),
            None => Ok(()),
        }
    }
}

/// The cause and the remedies.
pub(crate) fn waits_for_copy(part: &Range<i64>) -> String {
    format!(
        "the log is damaged from offset {} to {}, and a member of this broker's set that may have a sound copy does not answer. \
         Start the name servers and the other members. If those members are gone for good, \
         set skipDamagedRecords=true, which gives up the damaged messages",
        part.start, part.end
    )
}
