//! Reads and restores the offset that each queue's next message will get.
//!
//! A replica normally derives this offset from the messages that it copies, but for some queues it may have copied no
//! message. So the broker includes the next offsets in the snapshots of its journal.

use crate::offset::PhysicalOffset;
use crate::store::Store;

/// The topics that have had a message.
#[must_use]
pub fn topics_with_offsets(store: &Store) -> Vec<String> {
    store
        .log_store()
        .with_queue_offsets(|offsets| offsets.topics())
}

/// Returns `(queue id, next offset)` for each of the topic's queues that has had a message.
#[must_use]
pub fn next_offsets(store: &Store, topic: &str) -> Vec<(i32, i64)> {
    store
        .log_store()
        .with_queue_offsets(|offsets| offsets.of_topic(topic).collect())
}

/// Returns [`next_offsets`] and the end offset of the commit log, both read at the same moment.
#[must_use]
pub fn next_offsets_at_end(store: &Store, topic: &str) -> (Vec<(i32, i64)>, PhysicalOffset) {
    store
        .log_store()
        .with_queue_offsets(|offsets| (offsets.of_topic(topic).collect(), store.log().max_offset()))
}

/// Raises the next offsets of a topic's queues to `saved_offsets`: pairs of `(queue id, next offset)` that were saved
/// at commit log offset `saved_at`. Does nothing if the topic was deleted after that point.
pub fn restore_next_offsets(
    store: &Store,
    topic: &str,
    saved_offsets: &[(i32, i64)],
    saved_at: PhysicalOffset,
) {
    if store.is_deleted(topic, saved_at) {
        return;
    }
    for &(queue_id, next_offset) in saved_offsets
        .iter()
        .filter(|(_, next_offset)| *next_offset > 0)
    {
        let had_messages = store.log_store().with_queue_offsets(|offsets| {
            let had_messages = offsets.get(topic, queue_id) > Some(0);
            offsets.raise(topic, queue_id, next_offset);
            had_messages
        });
        // Set the consume queue's first offset only if the queue has had no message in this store. Otherwise the queue
        // starts at its first message, even if that message is not dispatched yet.
        if !had_messages {
            store
                .queues()
                .get_or_create(topic, queue_id)
                .begin_at(next_offset);
        }
    }
}
