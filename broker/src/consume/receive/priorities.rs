//! Orders the queues that a POP receive searches in a topic of type PRIORITY, where each queue is one priority level. A
//! redelivered message stays in its queue, and so keeps its priority.

use std::cmp::Reverse;

use minimq_protocol::properties::{name as property, priority_of};
use tokio::time::Instant;

use crate::selector::PullFilter;

use super::due::due_retries;
use super::queue_ref::QueueRef;
use super::worker_state::GroupWorker;

/// A queue of the group's retry topic mixes priorities. It is ranked by the most urgent among this many of its next
/// messages.
const LOOK_AHEAD: usize = 32;

impl GroupWorker {
    /// Puts the most urgent queue first.
    pub(super) fn sort_by_priority(&self, ids: &mut [QueueRef], queue_count: i32) {
        let ascends = self.service.config.get().priority_order_asc;
        let urgency = |priority: i32| {
            let queue_id = priority.min(queue_count - 1);
            if ascends {
                queue_id
            } else {
                queue_count - 1 - queue_id
            }
        };
        ids.sort_by_cached_key(|&id| {
            let highest = match id {
                QueueRef::Retry(_) => self
                    .next_priorities(id)
                    .into_iter()
                    .map(urgency)
                    .max()
                    .unwrap_or(0),
                QueueRef::Topic(priority) => urgency(priority),
            };
            // At equal urgency, retry queues go first, since their messages have waited longer.
            Reverse((highest, id.is_retry()))
        });
    }

    /// The priorities of the next new and the next due messages in a queue of the retry topic.
    fn next_priorities(&self, id: QueueRef) -> Vec<i32> {
        let now_ms = self.service.clock.now_ms();
        // The reads to make, as (offset, count): one for each message that is due again, and one for the new messages
        // at the group's cursor.
        let ranges = self.with_queue(id, |queue| {
            let due = due_retries(queue, self.topic_hash, now_ms);
            let offsets = due.flat_map(|(start, run)| start..start + i64::from(run.len));
            let due_reads = offsets.take(LOOK_AHEAD).map(|offset| (offset, 1));
            due_reads
                .chain([(queue.cursor(), LOOK_AHEAD)])
                .collect::<Vec<_>>()
        });
        // Ignore read errors here: the search that follows reports them.
        ranges
            .into_iter()
            .flatten()
            .filter_map(|(offset, max_count)| {
                self.read(id, offset, max_count, &PullFilter::All, Instant::now())
                    .ok()?
            })
            .flat_map(|read| read.messages)
            // The group's topics share the retry topic, so leave out the retries of other topics.
            .filter(|message| self.park_target(id, message).is_none())
            .filter_map(|message| priority_of(message.properties().get(property::PRIORITY)?))
            .collect()
    }
}
