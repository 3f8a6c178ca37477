//! Reads and restores the next offsets of consume queues, for the snapshots in the journal (the broker's own state,
//! replicated as records in the commit log). A replica that has copied no message of a queue has no other way to learn
//! that queue's next offset.

use crate::offset::PhysicalOffset;
use crate::store::Store;

/// The topics that have had a message.
#[must_use]
pub fn topics_with_offsets(store: &Store) -> Vec<String> {
    store
        .log_store()
        .with_queue_offsets(|offsets| offsets.topics())
}

/// Id and next offset of each queue of a topic that has had a message.
#[must_use]
pub fn next_offsets(store: &Store, topic: &str) -> Vec<(i32, i64)> {
    store
        .log_store()
        .with_queue_offsets(|offsets| offsets.of_topic(topic).collect())
}

/// As [`next_offsets`], with the end that the log has at the same moment.
#[must_use]
pub fn next_offsets_at_end(store: &Store, topic: &str) -> (Vec<(i32, i64)>, PhysicalOffset) {
    store
        .log_store()
        .with_queue_offsets(|offsets| (offsets.of_topic(topic).collect(), store.log().max_offset()))
}

/// Raises the next offsets of a topic's queues to `ends`: the queue ids and next offsets as of log offset `at`. Does
/// nothing if the topic was deleted since.
pub fn restore_next_offsets(store: &Store, topic: &str, ends: &[(i32, i64)], at: PhysicalOffset) {
    if store.is_deleted(topic, at) {
        return;
    }
    for &(queue_id, end) in ends.iter().filter(|(_, end)| *end > 0) {
        let had_messages = store.log_store().with_queue_offsets(|offsets| {
            let had_messages = offsets.get(topic, queue_id) > Some(0);
            offsets.raise(topic, queue_id, end);
            had_messages
        });
        // A queue with messages gets its offsets from them, even if they are not dispatched yet.
        if !had_messages {
            store.queues().get_or_create(topic, queue_id).begin_at(end);
        }
    }
}
