//! The table of *skips*: messages that a group's offset has jumped over. Without it, a search for messages would report
//! them as consumed.

use std::collections::BTreeMap;

use minimq_journal::{Change, Jumps, QueueJump};

use super::nested_map::NestedMap;
use super::ranges::Ranges;

/// Maximum number of jumps in one change, so that the change fits into the smallest log file.
const JUMPS_PER_CHANGE: usize = 8;

#[derive(Clone, Debug, Default)]
struct TopicSkips {
    group: String,
    topic: String,
    /// The skipped offsets by queue id.
    queues: BTreeMap<i32, Ranges>,
}

/// The outer key is the group, and the inner key the topic.
#[derive(Debug, Default)]
pub(crate) struct Skips(NestedMap<TopicSkips>);

impl Skips {
    pub(crate) fn contains(
        &self,
        (group, topic): (&str, &str),
        queue_id: i32,
        offset: i64,
    ) -> bool {
        let is_skipped = |skips: &TopicSkips| Some(skips.queues.get(&queue_id)?.contains(offset));
        self.0.read(group, topic, is_skipped).flatten() == Some(true)
    }

    /// The offset after the last skipped message of a queue, or 0.
    pub(crate) fn end(&self, (group, topic): (&str, &str), queue_id: i32) -> i64 {
        let end = |skips: &TopicSkips| Some(skips.queues.get(&queue_id)?.end());
        self.0.read(group, topic, end).flatten().unwrap_or(0)
    }

    /// A forward jump adds the offsets that it passes. A backward jump forgets the skips at and after its target.
    pub(super) fn apply(&self, change: Jumps) {
        self.0.update(&change.group, &change.topic, |skips| {
            skips.group.clone_from(&change.group);
            skips.topic.clone_from(&change.topic);
            for &QueueJump { queue_id, from, to } in &change.queues {
                let skipped = skips.queues.entry(queue_id).or_default();
                if from < to {
                    skipped.insert(from..to);
                } else {
                    skipped.remove_from(to);
                }
            }
        });
    }

    /// Without a `topic`, removes the group's skips in all topics.
    pub(super) fn remove(&self, group: &str, topic: Option<&str>) {
        self.0.remove_one_or_all(group, topic);
    }

    pub(super) fn remove_topic(&self, topic: &str) {
        self.0.remove_inner(topic);
    }

    pub(crate) fn snapshot_items(&self) -> impl Iterator<Item = Vec<Change>> {
        let changes_of = |skips: &TopicSkips| {
            let jumps = skips.queues.iter().flat_map(|(&queue_id, skipped)| {
                skipped.ranges().into_iter().map(move |range| QueueJump {
                    queue_id,
                    from: range.start,
                    to: range.end,
                })
            });
            jump_changes((&skips.group, &skips.topic), &Vec::from_iter(jumps))
        };
        let batches = self.0.batches();
        batches.map(move |batch| batch.iter().flat_map(changes_of).collect())
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}

pub(crate) fn jump_changes((group, topic): (&str, &str), jumps: &[QueueJump]) -> Vec<Change> {
    let part = |queues: &[QueueJump]| Jumps {
        group: group.to_owned(),
        topic: topic.to_owned(),
        queues: queues.to_vec(),
    };
    Vec::from_iter(jumps.chunks(JUMPS_PER_CHANGE).map(part).map(Change::Jumps))
}
