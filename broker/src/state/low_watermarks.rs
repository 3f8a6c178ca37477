//! The table of the topics' low watermarks. Each holds a commit log offset (`below`), and for each queue the first
//! queue offset that is not hidden.

pub(crate) use minimq_archive::LowWatermark;

use crate::base::{HashMap, RwLock, rank};

#[derive(Debug, Default)]
pub(crate) struct LowWatermarks(RwLock<Content, { rank::QUEUE_START }>);

#[derive(Debug, Default)]
struct Content {
    topics: HashMap<String, LowWatermark>,
    revision: u64,
}

impl Content {
    fn topics_for_update(&mut self) -> &mut HashMap<String, LowWatermark> {
        self.revision += 1;
        &mut self.topics
    }
}

impl LowWatermarks {
    /// Counts the changes to this table. A `swap` exchanges the counts too, so the number can go down.
    pub(crate) fn revision(&self) -> u64 {
        self.0.read().revision
    }

    /// The log offset of a topic's low watermark; 0 if it has none.
    pub(crate) fn log_offset(&self, topic: &str) -> i64 {
        self.0
            .read()
            .topics
            .get(topic)
            .map_or(0, |watermark| watermark.below)
    }

    /// The first offset of a queue that is not below its topic's low watermark.
    pub(crate) fn first_queue_offset(&self, topic: &str, queue_id: i32) -> i64 {
        let content = self.0.read();
        let watermark = content.topics.get(topic);
        watermark.map_or(0, |watermark| watermark.first_offset(queue_id))
    }

    pub(crate) fn get(&self, topic: &str) -> Option<LowWatermark> {
        self.0.read().topics.get(topic).cloned()
    }

    pub(crate) fn topics(&self) -> Vec<String> {
        let mut topics: Vec<String> = self.0.read().topics.keys().cloned().collect();
        topics.sort_unstable();
        topics
    }

    /// Raises a topic's low watermark. The log offset 0 removes it instead.
    pub(super) fn apply(&self, topic: String, watermark: LowWatermark) {
        let mut content = self.0.write();
        if watermark.below == 0 {
            content.topics_for_update().remove(&topic);
            return;
        }
        content
            .topics_for_update()
            .entry(topic)
            .or_default()
            .raise(watermark);
    }

    /// Overwrites a topic's low watermark with a lower one, which makes expired messages readable again. Queues that
    /// `watermark` does not list keep their offsets.
    pub(super) fn lower(&self, topic: String, watermark: LowWatermark) {
        let mut content = self.0.write();
        let current = content.topics_for_update().entry(topic).or_default();
        current.below = watermark.below;
        current.before_ms = watermark.before_ms;
        current.first_offsets.extend(watermark.first_offsets);
    }

    /// Clears a deleted topic's queue offsets, since its queues restart at 0. The log offset stays, or else a search by
    /// id or key would find purged messages again.
    pub(super) fn topic_deleted(&self, topic: &str) {
        if let Some(watermark) = self.0.write().topics_for_update().get_mut(topic) {
            watermark.first_offsets.clear();
        }
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
