//! What a broker refuses and says while a damaged part of its log waits for a copy from another member of its set.

use std::ops::Range;

use minimq_protocol::refusal::RefusalKind;
use minimq_store::{Store, StoreError, internal};

use crate::base::Refusal;

use super::Log;

impl Log {
    /// Why the queues may lack messages that another member has.
    pub(crate) fn why_unrepaired(&self) -> Option<String> {
        Some(waits_for_copy(&internal::unrepaired(&self.store).first()?))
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

/// Goes on without a damaged part that a start has found.
pub(crate) fn give_up(store: &Store, part: &Range<i64>) -> Result<(), StoreError> {
    log_loss(part);
    internal::unrepaired(store).remove(part)
}

pub(crate) fn log_loss(part: &Range<i64>) {
    tracing::error!(
        "the log is damaged from offset {} to {}, and no other broker has sent a sound copy: consumers skip the messages there",
        part.start,
        part.end
    );
}
