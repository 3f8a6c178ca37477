//! The next offset of every queue, called "topic-queue table" in `CommitLog` of RocketMQ 4.9.8. Only used under the
//! append lock.

use std::collections::HashMap;

use minimq_protocol::message::RecordRef;
use minimq_protocol::message::sys_flag::message::{
    TRANSACTION_COMMIT, TRANSACTION_NONE, transaction,
};

/// Queue ids below this are stored in an array for each topic, because topics have few queues, numbered from 0.
const DENSE_QUEUE_IDS: usize = 1024;

/// A new queue starts at 0.
#[derive(Clone, Debug, Default)]
pub(crate) struct QueueOffsets {
    /// Index of each topic in `offsets`.
    topics: HashMap<Box<str>, usize>,
    offsets: Vec<TopicOffsets>,
    /// The last topic that was looked up, and its index. Consecutive messages often have the same topic.
    last_lookup: Option<(String, usize)>,
}

#[derive(Clone, Debug, Default)]
struct TopicOffsets {
    dense: Vec<i64>,
    sparse: HashMap<i32, i64>,
}

pub(crate) fn has_queue_offset(sys_flag: i32) -> bool {
    matches!(transaction(sys_flag), TRANSACTION_NONE | TRANSACTION_COMMIT)
}

impl QueueOffsets {
    /// Allocates only for a new queue.
    pub(crate) fn next_mut(&mut self, topic: &str, queue_id: i32) -> &mut i64 {
        let topic_index = match &self.last_lookup {
            Some((last, topic_index)) if last == topic => *topic_index,
            _ => self.topic_index(topic),
        };
        let topic = &mut self.offsets[topic_index];
        match usize::try_from(queue_id) {
            Ok(index) if index < DENSE_QUEUE_IDS => {
                if topic.dense.len() <= index {
                    topic.dense.resize(index + 1, 0);
                }
                &mut topic.dense[index]
            }
            _ => topic.sparse.entry(queue_id).or_insert(0),
        }
    }

    fn topic_index(&mut self, topic: &str) -> usize {
        let topic_index = match self.topics.get(topic) {
            Some(topic_index) => *topic_index,
            None => {
                self.topics.insert(topic.into(), self.offsets.len());
                self.offsets.push(TopicOffsets::default());
                self.offsets.len() - 1
            }
        };
        // Reuse the allocation of the previously cached name.
        match &mut self.last_lookup {
            Some((last, last_index)) => {
                last.clear();
                last.push_str(topic);
                *last_index = topic_index;
            }
            None => self.last_lookup = Some((topic.into(), topic_index)),
        }
        topic_index
    }

    pub(crate) fn get(&self, topic: &str, queue_id: i32) -> Option<i64> {
        let topic = self.offsets.get(*self.topics.get(topic)?)?;
        match usize::try_from(queue_id) {
            Ok(index) if index < DENSE_QUEUE_IDS => topic.dense.get(index).copied(),
            _ => topic.sparse.get(&queue_id).copied(),
        }
    }

    /// Every queue that has messages, with its next offset.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, i32, i64)> {
        self.topics.keys().flat_map(|topic| {
            self.of_topic(topic)
                .map(move |(id, next)| (&**topic, id, next))
        })
    }

    /// The names of all topics, including those that `forget_topic` has reset.
    pub(crate) fn topics(&self) -> Vec<String> {
        self.topics.keys().map(|topic| topic.to_string()).collect()
    }

    /// Id and next offset of each of the topic's queues that has messages.
    pub(crate) fn of_topic(&self, topic: &str) -> impl Iterator<Item = (i32, i64)> + use<'_> {
        let offsets = self
            .topics
            .get(topic)
            .map(|topic_index| &self.offsets[*topic_index]);
        let queues = offsets.into_iter().flat_map(|offsets| {
            let dense = (0..).zip(offsets.dense.iter().copied());
            dense.chain(offsets.sparse.iter().map(|(id, next)| (*id, *next)))
        });
        queues.filter(|(_, next)| *next > 0)
    }

    /// Sets the queue's next offset to the one after `record`. This lowers the offset if the topic was deleted and
    /// created again.
    pub(crate) fn advance_past(&mut self, record: &RecordRef<'_>) {
        if has_queue_offset(record.sys_flag()) {
            *self.next_mut(record.topic(), record.queue_id()) =
                record.queue_offset().saturating_add(1);
        }
    }

    pub(crate) fn raise(&mut self, topic: &str, queue_id: i32, offset: i64) {
        let next = self.next_mut(topic, queue_id);
        *next = offset.max(*next);
    }

    /// The topic's queues start at 0 again, but its name stays in the table.
    pub(crate) fn forget_topic(&mut self, topic: &str) {
        if let Some(topic_index) = self.topics.get(topic) {
            self.offsets[*topic_index] = TopicOffsets::default();
        }
    }

    pub(crate) fn forget_queue(&mut self, topic: &str, queue_id: i32) {
        if self.get(topic, queue_id).is_some() {
            *self.next_mut(topic, queue_id) = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_queue_counts_from_zero_and_starts_again_after_its_removal() {
        let mut offsets = QueueOffsets::default();
        *offsets.next_mut("A", 3) += 2;
        *offsets.next_mut("B", 3) += 1;
        *offsets.next_mut("A", -7) += 1;
        *offsets.next_mut("A", i32::MAX) += 5;
        assert_eq!(
            (
                *offsets.next_mut("A", 3),
                *offsets.next_mut("A", 0),
                *offsets.next_mut("A", -7)
            ),
            (2, 0, 1)
        );
        assert_eq!(
            (offsets.get("A", i32::MAX), offsets.get("C", 0)),
            (Some(5), None)
        );
        offsets.raise("A", 3, 1);
        offsets.raise("B", 3, 9);
        offsets.forget_topic("A");
        assert_eq!((offsets.get("A", 3), offsets.get("B", 3)), (None, Some(9)));
        offsets.forget_queue("B", 3);
        assert_eq!(*offsets.next_mut("B", 3), 0);
    }
}
