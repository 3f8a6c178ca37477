//! Appends copies of messages that wait, for their time or for the end of their transaction.

use minimq_store::{AppendMessage, AppendOutcome, Author, internal};

use crate::base::Refusal;
use crate::log::journal::{Origin, StoreLog, Writer};
use crate::log::records::append;

use super::Log;

/// How full the disk may be for the copy of a waiting message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyRoom {
    AsForSends,
    /// Above its limit too, since the message keeps its log file until it is copied.
    AboveLimit,
    /// The message keeps the oldest file, which is to be deleted.
    Reserve,
}

impl Log {
    /// The right to append copies of waiting messages. Refused while the store refuses messages.
    pub(crate) fn copier(&self) -> Result<Writer<'_, StoreLog>, Refusal> {
        self.refuse_messages()?;
        self.journal.writer()
    }

    /// Appends copies, all or none, and notes the progress that their origins stand for.
    pub(crate) fn append_copies(
        &self,
        writer: &mut Writer<'_, StoreLog>,
        copies: &[AppendMessage<'_>],
    ) -> Result<Vec<AppendOutcome>, Refusal> {
        debug_assert!(copies.iter().skip(1).all(|copy| copy.joins_previous));
        self.append_copies_as(CopyRoom::AsForSends, writer, copies)
    }

    /// As [`Log::append_copies`], but each copy may be stored without the others.
    pub(crate) fn append_copies_as(
        &self,
        room: CopyRoom,
        writer: &mut Writer<'_, StoreLog>,
        copies: &[AppendMessage<'_>],
    ) -> Result<Vec<AppendOutcome>, Refusal> {
        writer.before_copies()?;
        let author = match room {
            CopyRoom::AsForSends => Author::Producer,
            CopyRoom::AboveLimit | CopyRoom::Reserve => Author::Timer,
        };
        // Only the holder of the writer appends copies, so this counts for no others.
        internal::lend_reserve(&self.store, room == CopyRoom::Reserve);
        let outcomes = append(&self.store, author, copies);
        for (copy, stored) in copies.iter().zip(&outcomes) {
            let Ok(stored) = stored else { continue };
            let origin = Origin::of_mark(copy.prepared_transaction_offset);
            writer.note(
                origin.and_then(|origin| origin.progress(copy.topic, stored.queue_offset.get())),
            );
        }
        Ok(outcomes)
    }
}
