//! Deduplicates transactional messages at commit time.
//!
//! If a producer retries a transactional send, each attempt stores its own half message. The attempts cannot share a
//! half message, because the rollback of one attempt would then cancel the commit of another. Instead, the first commit
//! stores the message and ends the duplicate transactions.

use futures_util::future::BoxFuture;
use minimq_protocol::message::MessageView;
use minimq_protocol::name::TRANS_HALF_TOPIC;
use minimq_store::{AppendMessage, AppendResult};

use crate::base::may_block;
use crate::transaction::{CommitDedup, DuplicateTransactions};

use super::append::MAX_COMPARED;
use super::identity::{Identity, as_appended};
use super::window::Entry;
use super::{Dedup, Rule};

/// A transaction check stores a copy of the half message, and the producer may commit that copy.
/// `prepared_transaction_offset` marks such copies, so it is cleared to give a copy the identity of its original.
fn identity_of(half: &MessageView) -> Option<Identity<'_>> {
    Identity::from_message(&AppendMessage {
        prepared_transaction_offset: 0,
        ..as_appended(half)
    })
}

impl Dedup {
    /// `None` if `half` is not deduplicated in `topic`.
    fn rule_for(&self, topic: &str, half: &MessageView) -> Option<Rule> {
        self.rule_of(topic)
            .filter(|rule| rule.covers(&as_appended(half)))
    }
}

impl CommitDedup for Dedup {
    fn lacks_window(&self, topic: &str, half: &MessageView) -> bool {
        self.rule_for(topic, half).is_some_and(|rule| {
            self.complete_window(&self.windows.lock(), topic, rule)
                .is_none()
        })
    }

    fn load_window<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, ()> {
        self.request_window(topic);
        Box::pin(self.wait_for_window(topic))
    }

    fn duplicates_of(&self, topic: &str, half: &MessageView) -> Option<DuplicateTransactions> {
        let window_ms = self.rule_for(topic, half)?.window_ms();
        let identity = identity_of(half)?;
        let hash = identity.hash(&self.hasher);
        let mut candidate_offsets = Vec::new();
        // If the window is still loading, commit without deduplication. Refusing the commit would not make the producer
        // retry, since RocketMQ's producers do not wait for the answer to a commit.
        if let Some(window) = self
            .windows
            .lock()
            .get(topic)
            .filter(|window| window.is_loaded())
        {
            let others = window
                .find(hash)
                .filter(|log_offset| *log_offset != half.physical_offset());
            candidate_offsets.extend(others.take(MAX_COMPARED));
        }
        let mut duplicates = DuplicateTransactions::default();
        for log_offset in candidate_offsets {
            match may_block(|| self.same_message_at(identity, log_offset)) {
                Some(record) if record.topic() == TRANS_HALF_TOPIC => {
                    duplicates.halves.push(record)
                }
                Some(record) => {
                    duplicates.has_committed |= self.can_be_first_copy(&record, window_ms)
                }
                None => {}
            }
        }
        Some(duplicates)
    }

    fn record_commit(&self, half: &MessageView, position: &AppendResult) {
        if let Some(identity) = identity_of(half) {
            let entry = Entry::new(
                identity.hash(&self.hasher),
                position.physical_offset.get(),
                position.store_timestamp,
            );
            self.windows.lock().push_newest(identity.topic, entry);
        }
    }
}
