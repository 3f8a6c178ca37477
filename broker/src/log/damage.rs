//! Refusals and operator messages for the time in which a corrupt part of the commit log waits to be repaired from
//! another broker of the broker set (a master and its slaves).

use std::ops::Range;

use minimq_protocol::refusal::RefusalKind;

use crate::base::Refusal;

use super::Log;

impl Log {
    /// Describes the first unrepaired corruption, if any. The consume queues may then lack messages that another broker
    /// has.
    pub(crate) fn unrepaired_corruption(&self) -> Option<String> {
        Some(awaiting_repair_message(
            &self.store.log_store().damage().first_unrepaired()?,
        ))
    }

    /// Fails while the log is corrupt or the metadata journal lacks records. Guards what needs complete data: serving a
    /// consumer, a backup, or becoming master.
    pub(crate) fn refuse_while_corrupt(&self) -> Result<(), Refusal> {
        let gap = self.journal.gap().map(|gap| gap.operator_message());
        match gap.or_else(|| self.unrepaired_corruption()) {
            Some(reason) => Err(Refusal::unavailable(RefusalKind::StoreFailed, reason)),
            None => Ok(()),
        }
    }
}

/// The operator message for a corrupt range that awaits repair: the cause and the remedies.
pub(crate) fn awaiting_repair_message(part: &Range<i64>) -> String {
    format!(
        "the log is damaged from offset {} to {}, and a member of this broker's set that may have a sound copy does not answer. \
         Start the name servers and the other members. If those members are gone for good, \
         set skipDamagedRecords=true, which gives up the damaged messages",
        part.start, part.end
    )
}
