//! Appends copies of waiting (delayed, timed or transactional) messages to the commit log, to deliver them or to move
//! them out of an old file. Each copy names its original (its `Origin`), from which the metadata journal learns that
//! the original is done.

use minimq_store::{AppendMessage, AppendOutcome, Author, internal};

use crate::base::Refusal;
use crate::log::journal::{Origin, StoreLog, Writer};
use crate::log::records::append;

use super::Log;

/// How full the disk may be for the copy of a waiting message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskAllowance {
    /// The disk usage limit applies, as for a producer's send.
    AsForSends,
    /// The limit may be exceeded, since the message pins its log file until it is copied.
    AboveLimit,
    /// The reserved space may be used too: the message pins the oldest file, which is to be deleted.
    Reserve,
}

impl Log {
    /// Locks the journal for appending copies. Fails while the store refuses messages.
    pub(crate) fn writer_for_copies(&self) -> Result<Writer<'_, StoreLog>, Refusal> {
        self.check_accepts_messages()?;
        self.journal.writer()
    }

    /// Appends the copies atomically, and records that their originals are done.
    pub(crate) fn append_copies(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        copies: &[AppendMessage<'_>],
    ) -> Result<Vec<AppendOutcome>, Refusal> {
        debug_assert!(copies.iter().skip(1).all(|copy| copy.joins_previous));
        self.append_copies_as(DiskAllowance::AsForSends, writer, copies)
    }

    /// As [`Log::append_copies`], but each copy may be stored without the others.
    pub(crate) fn append_copies_as(
        &self,
        allowance: DiskAllowance,
        writer: &mut Writer<'_, StoreLog>,
        copies: &[AppendMessage<'_>],
    ) -> Result<Vec<AppendOutcome>, Refusal> {
        writer.before_copies()?;
        // The store chooses the disk limit by the author. `Timer` may exceed the limit for producers.
        let author = match allowance {
            DiskAllowance::AsForSends => Author::Producer,
            DiskAllowance::AboveLimit | DiskAllowance::Reserve => Author::Timer,
        };
        // Only the holder of the writer appends copies, so no other append gets the reserve.
        internal::set_timer_may_use_reserve(&self.store, allowance == DiskAllowance::Reserve);
        let outcomes = append(&self.store, author, copies);
        for (copy, stored) in copies.iter().zip(&outcomes) {
            let Ok(stored) = stored else { continue };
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
