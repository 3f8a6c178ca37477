//! The table of late starts. A late start is wrong if the group was already reading the topic at another set.
//! `consume/positions/new_sets.rs` then rewinds the group.

use minimq_journal::{Change, LateStart};

use super::nested_map::NestedMap;

/// The outer key is the topic, and the inner key the group.
#[derive(Debug, Default)]
pub(crate) struct LateStarts(NestedMap<LateStart>);

impl LateStarts {
    pub(crate) fn get(&self, group: &str, topic: &str) -> Option<LateStart> {
        self.0.get(topic, group)
    }

    pub(crate) fn of_topic(&self, topic: &str) -> Vec<LateStart> {
        self.0.values_of(topic)
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// A `start` without a time removes the entry.
    pub(crate) fn set(&self, start: LateStart) {
        match start.at_ms {
            Some(_) => self
                .0
                .insert(start.topic.clone(), start.group.clone(), start),
            None => self.0.remove(&start.topic, &start.group),
        }
    }

    /// Without a `topic`, removes the group's entries of all topics.
    pub(crate) fn remove(&self, group: &str, topic: Option<&str>) {
        match topic {
            Some(topic) => self.0.remove(topic, group),
            None => self.0.remove_inner(group),
        }
    }

    pub(crate) fn remove_topic(&self, topic: &str) {
        self.0.remove_outer(topic);
    }

    pub(crate) fn snapshot_items(&self) -> impl Iterator<Item = Vec<Change>> {
        self.0
            .batches()
            .map(|batch| batch.into_iter().map(Change::LateStart).collect())
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
