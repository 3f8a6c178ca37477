//! Appends copies of waiting messages to the commit log, to deliver them or to move them out of an old file.
//!
//! Each copy carries an `Origin`, which tells the journal that its original no longer waits.

use minimq_store::{AppendMessage, AppendOutcome, Author};

use super::Log;
use crate::base::Refusal;
use crate::log::journal::{Origin, StoreLog, Writer};
use crate::log::records::append;

/// Which limit of disk usage applies when the copy of a waiting message is appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskAllowance {
    /// The same limit as for a producer's send.
    AsForSends,
    /// The limit may be exceeded, since the message pins its log file until it is copied.
    AboveLimit,
    /// Even the store's reserve of disk space may be used, since the message pins the oldest file, which is due for
    /// deletion.
    Reserve,
}

impl Log {
    /// Fails while the store refuses messages.
    pub(crate) fn writer_for_copies(&self) -> Result<Writer<'_, StoreLog>, Refusal> {
        self.check_accepts_messages()?;
        self.journal.writer()
    }

    /// Appends the copies atomically, under the disk limit for sends. The caller must set `joins_previous` on all but
    /// the first, which makes the store write all or none.
    pub(crate) fn append_copies(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        copies: &[AppendMessage<'_>],
    ) -> Result<Vec<AppendOutcome>, Refusal> {
        debug_assert!(copies.iter().skip(1).all(|copy| copy.joins_previous));
        self.append_copies_with_allowance(DiskAllowance::AsForSends, writer, copies)
    }

    /// Appends the copies under the disk limit of `allowance`, and records that the originals of the stored copies no
    /// longer wait. Copies that are not linked by `joins_previous` succeed or fail independently.
    pub(crate) fn append_copies_with_allowance(
        &self,
        allowance: DiskAllowance,
        writer: &mut Writer<'_, StoreLog>,
        copies: &[AppendMessage<'_>],
    ) -> Result<Vec<AppendOutcome>, Refusal> {
        // A new master searches for copies only after a `CopiesFollow` marker, so one must precede these.
        writer.before_copies()?;
        // The store chooses the disk limit by the `Author` of an append. `Timer` may exceed the producers' limit.
        let author = match allowance {
            DiskAllowance::AsForSends => Author::Producer,
            DiskAllowance::AboveLimit | DiskAllowance::Reserve => Author::Timer,
        };
        // This flag is store-wide. No other thread can append a copy meanwhile, because that requires `writer`.
        self.store
            .set_timer_may_use_reserve(allowance == DiskAllowance::Reserve);
        let outcomes = append(&self.store, author, copies);
        for (copy, outcome) in copies.iter().zip(&outcomes) {
            let Ok(stored) = outcome else { continue };
            let origin = Origin::decode(copy.prepared_transaction_offset);
            writer.record_progress(
                origin.and_then(|origin| {
                    origin.implied_change(copy.topic, stored.queue_offset.get())
                }),
            );
        }
        Ok(outcomes)
    }
}
