//! The table of late starts. A consumer group that has no offsets at this broker is treated as new, and may start
//! reading a topic after its first message: a "late start". That is wrong if the group was already reading the topic at
//! another broker set (a master and its slaves), because it then skips messages. The table remembers each late start,
//! so that `consume/positions/new_sets.rs` can rewind the group if that turns out to be the case.

use std::collections::BTreeSet;

use super::change::Change;
use super::nested_map::NestedMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LateStart {
    pub(crate) topic: String,
    pub(crate) group: String,
    /// When the group started. Never `None` in the table: passing `None` to `LateStarts::set` removes the entry, after
    /// the group has been rewound.
    pub(crate) at_ms: Option<i64>,
    /// The other broker sets that have confirmed that the group had not read the topic there by `at_ms`.
    pub(crate) confirming_sets: BTreeSet<String>,
}

impl LateStart {
    pub(super) fn to_text(&self) -> String {
        let at_ms = self
            .at_ms
            .map(|at_ms| at_ms.to_string())
            .unwrap_or_default();
        let lines = [&self.topic, &self.group, &at_ms]
            .into_iter()
            .chain(&self.confirming_sets);
        Vec::from_iter(lines.map(String::as_str)).join("\n")
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut lines = text.split('\n').map(str::to_owned);
        Some(Self {
            topic: lines.next()?,
            group: lines.next()?,
            at_ms: lines.next()?.parse().ok(),
            confirming_sets: lines.collect(),
        })
    }
}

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

    pub(crate) fn set(&self, start: LateStart) {
        match start.at_ms {
            Some(_) => self
                .0
                .insert(start.topic.clone(), start.group.clone(), start),
            None => self.0.remove(&start.topic, &start.group),
        }
    }

    /// Forgets a group's start in one topic, or in all.
    pub(crate) fn remove(&self, group: &str, topic: Option<&str>) {
        match topic {
            Some(topic) => self.0.remove(topic, group),
            None => self.0.remove_inner(group),
        }
    }

    pub(crate) fn remove_topic(&self, topic: &str) {
        self.0.remove_outer(topic);
    }

    /// The changes that rebuild this table, in batches. The broker writes them to its log when it persists a snapshot
    /// of its metadata.
    pub(crate) fn snapshot_items(&self) -> impl Iterator<Item = Vec<Change>> {
        self.0
            .batches()
            .map(|batch| batch.into_iter().map(Change::LateStart).collect())
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
