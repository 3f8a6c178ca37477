//! The table of dropped topics.

use minimq_journal::{Change, DroppedTopic};

use super::nested_map::NestedMap;

/// By group and topic.
#[derive(Debug, Default)]
pub(crate) struct DroppedTopics(NestedMap<DroppedTopic>);

impl DroppedTopics {
    /// The sum of the group's offsets in the topic when it dropped the topic; `None` if it has not dropped it. A later
    /// change of the sum reveals a client that consumes without sending heartbeats.
    pub(crate) fn offset_sum(&self, group: &str, topic: &str) -> Option<i64> {
        self.0.get(group, topic)?.offset_sum
    }

    /// Without an `offset_sum`, removes the entry, because the group subscribes to the topic again.
    pub(super) fn set(&self, dropped: DroppedTopic) {
        match dropped.offset_sum {
            Some(_) => self
                .0
                .insert(dropped.group.clone(), dropped.topic.clone(), dropped),
            None => self.0.remove(&dropped.group, &dropped.topic),
        }
    }

    pub(super) fn remove(&self, group: &str, topic: Option<&str>) {
        self.0.remove_one_or_all(group, topic);
    }

    pub(super) fn remove_topic(&self, topic: &str) {
        self.0.remove_inner(topic);
    }

    pub(crate) fn snapshot_items(&self) -> impl Iterator<Item = Vec<Change>> {
        self.0
            .batches()
            .map(|batch| batch.into_iter().map(Change::DroppedTopic).collect())
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
