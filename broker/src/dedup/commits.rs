//! Transactions with one message deliver it once. Each has a half message of its own, since the rollback of a shared one would
//! swallow the other's commit. The first commit stores the message, and ends the others.

use minimq_protocol::message::MessageView;
use minimq_protocol::name::TRANS_HALF_TOPIC;
use minimq_store::{AppendMessage, AppendResult};

use crate::base::may_block;
use crate::transaction::{Repeats, Twins};

use super::Dedup;
use super::append::MOST_COMPARED;
use super::identity::{Identity, as_appended};
use super::window::Entry;

/// A producer may commit the copy that a check has made.
fn identity_of(half: &MessageView) -> Option<Identity<'_>> {
    Identity::of(&AppendMessage {
        prepared_transaction_offset: 0,
        ..as_appended(half)
    })
}

impl Repeats for Dedup {
    fn twins_of(&self, topic: &str, half: &MessageView) -> Option<Twins> {
        let window_ms = self.window_ms_of(topic)?;
        let identity = identity_of(half)?;
        let hash = identity.hash(&self.hasher);
        let mut matches = Vec::new();
        // A commit does not wait for the window, since stock producers would not see a refusal.
        if let Some(window) = self
            .windows
            .lock()
            .get(topic)
            .filter(|window| window.is_loaded())
        {
            let others = window.find(hash).filter(|at| *at != half.physical_offset());
            matches.extend(others.take(MOST_COMPARED));
        }
        let mut twins = Twins::default();
        for at in matches {
            match may_block(|| self.same_message_at(identity, at)) {
                Some(record) if record.topic() == TRANS_HALF_TOPIC => twins.halves.push(record),
                Some(record) => twins.has_committed |= self.counts(&record, window_ms),
                None => {}
            }
        }
        Some(twins)
    }

    fn note_commit(&self, half: &MessageView, place: &AppendResult) {
        if let Some(identity) = identity_of(half) {
            let entry = Entry::new(
                identity.hash(&self.hasher),
                place.physical_offset.get(),
                place.store_timestamp,
            );
            self.windows.lock().push_newest(identity.topic, entry);
        }
    }
}
