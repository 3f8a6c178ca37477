//! The next offsets of queues, as the journal's snapshots record them. A replica that has copied no message of a queue has no other
//! way to learn where that queue goes on.

use crate::offset::PhysicalOffset;
use crate::store::Store;

/// The topics that have had a message.
#[must_use]
pub fn numbered_topics(store: &Store) -> Vec<String> {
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

/// Lets queues go on with at least these offsets, which they had when the log ended at `at`.
pub fn continue_queues(store: &Store, topic: &str, ends: &[(i32, i64)], at: PhysicalOffset) {
    if store.is_deleted(topic, at) {
        return;
    }
    for &(queue_id, end) in ends.iter().filter(|(_, end)| *end > 0) {
        let had_messages = store.log_store().with_queue_offsets(|offsets| {
            let had_messages = offsets.get(topic, queue_id) > Some(0);
            offsets.raise(topic, queue_id, end);
            had_messages
        });
        // Otherwise the queue gets its offsets from its messages, which may not be dispatched yet.
        if !had_messages {
            store.queues().get_or_create(topic, queue_id).begin_at(end);
        }
    }
}
