//! The floors of topics. A topic's messages below its floor are gone for every reader, because they have expired or were purged.

pub(crate) use minimq_archive::LowWatermark;

use crate::base::{HashMap, RwLock, rank};

use super::change::Change;

impl Change {
    /// The changes that raise a topic to a floor, each with at most `most` queues.
    pub(crate) fn raising(floor: &LowWatermark, topic: &str, most: usize) -> Vec<Self> {
        let parts = floor.split(most).into_iter();
        parts
            .map(|part| Self::Floor(topic.to_owned(), part))
            .collect()
    }
}

/// The floors of the topics that have one.
#[derive(Debug, Default)]
pub(crate) struct Floors(RwLock<Content, { rank::QUEUE_START }>);

#[derive(Debug, Default)]
struct Content {
    topics: HashMap<String, LowWatermark>,
    revision: u64,
}

impl Content {
    fn topics_mut(&mut self) -> &mut HashMap<String, LowWatermark> {
        self.revision += 1;
        &mut self.topics
    }
}

impl Floors {
    /// Grows with each change, until the tables are replaced.
    pub(crate) fn revision(&self) -> u64 {
        self.0.read().revision
    }

    /// The log offset of a topic's floor; 0 if it has none.
    pub(crate) fn below(&self, topic: &str) -> i64 {
        self.0
            .read()
            .topics
            .get(topic)
            .map_or(0, |floor| floor.below)
    }

    /// The first offset of a queue that its topic's floor leaves.
    pub(crate) fn first(&self, topic: &str, queue_id: i32) -> i64 {
        let all = self.0.read();
        let floor = all.topics.get(topic);
        floor.map_or(0, |floor| floor.first_offset(queue_id))
    }

    pub(crate) fn get(&self, topic: &str) -> Option<LowWatermark> {
        self.0.read().topics.get(topic).cloned()
    }

    /// The topics that have a floor, sorted.
    pub(crate) fn topics(&self) -> Vec<String> {
        let mut topics: Vec<String> = self.0.read().topics.keys().cloned().collect();
        topics.sort_unstable();
        topics
    }

    /// See [`Change::Floor`].
    pub(super) fn apply(&self, topic: String, floor: LowWatermark) {
        let mut all = self.0.write();
        if floor.below == 0 {
            all.topics_mut().remove(&topic);
            return;
        }
        all.topics_mut().entry(topic).or_default().raise(floor);
    }

    /// See [`Change::FloorLowered`].
    pub(super) fn lower(&self, topic: String, floor: LowWatermark) {
        let mut all = self.0.write();
        let known = all.topics_mut().entry(topic).or_default();
        known.below = floor.below;
        known.before_ms = floor.before_ms;
        known.first_offsets.extend(floor.first_offsets);
    }

    /// The topic's queues begin at 0 again. Its log offset stays, or else a search by id or key would find purged messages again.
    pub(super) fn topic_deleted(&self, topic: &str) {
        if let Some(floor) = self.0.write().topics_mut().get_mut(topic) {
            floor.first_offsets.clear();
        }
    }

    /// Exchanges the content with that of a table that nobody else uses.
    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
