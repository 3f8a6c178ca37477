//! Decides in which order a receive searches the queues of a topic of type PRIORITY. Each queue is one priority level.
//! A redelivered message stays in its queue, and so keeps its priority. The queues of the group's retry topic mix
//! priorities.

use std::cmp::Reverse;

use minimq_protocol::message::properties::{name as property, priority_of};
use tokio::time::Instant;

use super::due::due_retries;
use super::queue_ref::QueueRef;
use super::worker_state::GroupWorker;
use crate::selector::PullFilter;

/// A retry queue is ranked by the most urgent of its next messages. The ranking looks at up to this many new messages,
/// and as many that are due for redelivery.
const LOOK_AHEAD: usize = 32;

impl GroupWorker {
    /// Sorts the queues by descending urgency.
    pub(super) fn sort_by_priority(&self, ids: &mut [QueueRef], queue_count: i32) {
        let higher_is_more_urgent = self.service.config.get().priority_order_asc;
        let urgency = |priority: i32| {
            let queue_id = priority.min(queue_count - 1);
            if higher_is_more_urgent {
                queue_id
            } else {
                queue_count - 1 - queue_id
            }
        };
        ids.sort_by_cached_key(|&id| {
            let max_urgency = match id {
                QueueRef::Retry(_) => self
                    .next_priorities(id)
                    .into_iter()
                    .map(urgency)
                    .max()
                    .unwrap_or(0),
                QueueRef::Topic(priority) => urgency(priority),
            };
            // At equal urgency, retry queues go first, since their messages have waited longer.
            Reverse((max_urgency, id.is_retry()))
        });
    }

    /// The priorities of the messages that a queue of the retry topic would deliver next.
    fn next_priorities(&self, id: QueueRef) -> Vec<i32> {
        let now_ms = self.service.clock.now_ms();
        // Each read is `(offset, count)`.
        let reads = self.with_queue(id, |queue| {
            let due = due_retries(queue, self.topic_hash, now_ms);
            let offsets = due.flat_map(|(start, run)| start..start + i64::from(run.len));
            let due_reads = offsets.take(LOOK_AHEAD).map(|offset| (offset, 1));
            due_reads
                .chain([(queue.cursor(), LOOK_AHEAD)])
                .collect::<Vec<_>>()
        });
        // Ignore read errors here: the search that follows reports them.
        reads
            .into_iter()
            .flatten()
            .filter_map(|(offset, max_count)| {
                self.read(
                    id,
                    offset,
                    max_count,
                    (&PullFilter::All, None),
                    Instant::now(),
                )
                .ok()?
            })
            .flat_map(|read| read.messages)
            // Skip the retries of other topics.
            .filter(|message| self.park_target(id, message).is_none())
            .filter_map(|message| priority_of(message.properties().get(property::PRIORITY)?))
            .collect()
    }
}
