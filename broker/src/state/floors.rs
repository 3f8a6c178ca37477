//! The floors of topics. A topic's messages below its floor are gone for every reader, because they have expired or were purged.

use std::collections::BTreeMap;

use crate::base::{HashMap, RwLock, rank};

use super::change::Change;

/// Where a topic begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Floor {
    /// A log offset.
    pub(crate) below: i64,
    /// The store time that this stands for.
    pub(crate) before_ms: i64,
    /// The first queue offsets from there on, by queue id. They spare a search in the archive. A change names only queues that move.
    pub(crate) firsts: BTreeMap<i32, i64>,
}

impl Floor {
    /// The lowest log offset of a floor, since 0 stands for none. The journal's first record lies there, so it hides no message.
    pub(crate) const LOWEST: i64 = 1;

    /// The changes that raise a topic to this floor, each with at most `most` queues.
    pub(crate) fn changes(&self, topic: &str, most: usize) -> Vec<Change> {
        let parts = self.split(most).into_iter();
        parts
            .map(|part| Change::Floor(topic.to_owned(), part))
            .collect()
    }

    /// One or more parts, each with at most `most` queues.
    pub(crate) fn split(&self, most: usize) -> Vec<Self> {
        let part = |firsts: &[(i32, i64)]| Self {
            firsts: firsts.iter().copied().collect(),
            ..*self
        };
        let firsts = Vec::from_iter(self.firsts.clone());
        if firsts.is_empty() {
            return vec![part(&[])];
        }
        firsts.chunks(most).map(part).collect()
    }

    /// Also hides what `other` hides.
    pub(crate) fn raise(&mut self, other: Self) {
        self.below = self.below.max(other.below);
        self.before_ms = self.before_ms.max(other.before_ms);
        for (queue_id, first) in other.firsts {
            let known = self.firsts.entry(queue_id).or_default();
            *known = first.max(*known);
        }
    }

    /// The first offset that it leaves of a queue.
    pub(crate) fn first(&self, queue_id: i32) -> i64 {
        self.firsts.get(&queue_id).copied().unwrap_or(0)
    }
}

/// The floors of the topics that have one.
#[derive(Debug, Default)]
pub(crate) struct Floors(RwLock<HashMap<String, Floor>, { rank::QUEUE_START }>);

impl Floors {
    /// The log offset of a topic's floor; 0 if it has none.
    pub(crate) fn below(&self, topic: &str) -> i64 {
        self.0.read().get(topic).map_or(0, |floor| floor.below)
    }

    /// The first offset of a queue that its topic's floor leaves.
    pub(crate) fn first(&self, topic: &str, queue_id: i32) -> i64 {
        let all = self.0.read();
        let first = all.get(topic).and_then(|floor| floor.firsts.get(&queue_id));
        first.copied().unwrap_or(0)
    }

    pub(crate) fn get(&self, topic: &str) -> Option<Floor> {
        self.0.read().get(topic).cloned()
    }

    /// The topics that have a floor, sorted.
    pub(crate) fn topics(&self) -> Vec<String> {
        let mut topics: Vec<String> = self.0.read().keys().cloned().collect();
        topics.sort_unstable();
        topics
    }

    /// See [`Change::Floor`].
    pub(super) fn apply(&self, topic: String, floor: Floor) {
        let mut all = self.0.write();
        if floor.below == 0 {
            all.remove(&topic);
            return;
        }
        all.entry(topic).or_default().raise(floor);
    }

    /// See [`Change::FloorLowered`].
    pub(super) fn lower(&self, topic: String, floor: Floor) {
        let mut all = self.0.write();
        let known = all.entry(topic).or_default();
        known.below = floor.below;
        known.before_ms = floor.before_ms;
        known.firsts.extend(floor.firsts);
    }

    /// The topic's queues begin at 0 again. Its log offset stays, or else a search by id or key would find purged messages again.
    pub(super) fn topic_deleted(&self, topic: &str) {
        if let Some(floor) = self.0.write().get_mut(topic) {
            floor.firsts.clear();
        }
    }

    /// Exchanges the content with that of a table that nobody else uses.
    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
