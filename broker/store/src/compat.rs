//! Wrappers that keep the store's public API backward compatible.

use crate::append::message::{AppendMessage, AppendOutcome};
use crate::append::{Appended, Author};
use crate::log_store::LogStore;

impl LogStore {
    /// Appends a producer's messages to the commit log: [`LogStore::append_as`] with `Author::Producer`.
    pub fn append(
        &self,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) -> Appended {
        self.append_as(Author::Producer, messages, outcomes)
    }

    /// The blocking form of `append`: [`LogStore::append_blocking_as`] with `Author::Producer`.
    pub fn append_blocking(
        &self,
        messages: &[AppendMessage<'_>],
        outcomes: &mut Vec<AppendOutcome>,
    ) {
        self.append_blocking_as(Author::Producer, messages, outcomes);
    }
}
