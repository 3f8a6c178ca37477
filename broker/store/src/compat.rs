//! Released functions that more general ones have replaced. They stay so that programs written against a release compile.

use crate::append::message::{AppendMessage, AppendOutcome};
use crate::append::{Appended, Author};
use crate::log_store::LogStore;

impl LogStore {
    /// [`LogStore::append_as`] for a producer.
    pub fn append(
        &self,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Appended {
        self.append_as(Author::Producer, messages, outcomes)
    }

    /// [`LogStore::append_blocking_as`] for a producer.
    pub fn append_blocking(
        &self,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) {
        self.append_blocking_as(Author::Producer, messages, outcomes);
    }
}
