//! Reads the messages of new windows from their queues, a chunk at a time.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::message::MessageView;
use minimq_store::StoreError;

use super::Dedup;
use super::identity::{Identity, WAITING_TOPICS, as_appended};
use super::newest_first::NewestFirst;

/// The reading of one topic's queues, or of those in which the messages of all topics wait.
pub(super) struct Load {
    queues: NewestFirst,
    /// The topics that still need it, each with the time at which its window begins.
    begins_ms: BTreeMap<String, i64>,
    /// The windows have the records from this log offset on.
    below: i64,
}

impl Dedup {
    pub(super) fn begin_loads(&self, topics: &BTreeSet<String>) -> Vec<Load> {
        let now_ms = self.clock.now_ms();
        let windows = self.windows.lock();
        let end = windows.noted_below;
        let begins_ms: BTreeMap<String, i64> = topics
            .iter()
            .filter_map(|topic| Some((topic.clone(), now_ms - windows.get(topic)?.length_ms)))
            .collect();
        drop(windows);
        // What slaves have not confirmed is in no queue yet, and is the most likely to be sent again.
        let below = self.store.dispatcher().position().get().min(end);
        let scanned = self.scan(below..end, |identity, record| {
            if topics.contains(identity.topic) {
                self.windows
                    .lock()
                    .push_newest(identity.topic, self.entry_of(identity, record));
            }
        });
        if let Err(error) = scanned {
            self.note_gap(topics, &error);
        }
        let mut loads = Vec::new();
        let mut begin = |sources: &[&str], begins_ms: BTreeMap<String, i64>| {
            let queues = sources
                .iter()
                .flat_map(|topic| self.store.queues().of_topic(topic));
            match NewestFirst::new(&self.store, queues) {
                Ok(queues) => loads.push(Load {
                    queues,
                    begins_ms,
                    below,
                }),
                Err(error) => self.note_gap(begins_ms.keys(), &error),
            }
        };
        for (topic, begin_ms) in &begins_ms {
            begin(&[topic], [(topic.clone(), *begin_ms)].into());
        }
        begin(&WAITING_TOPICS, begins_ms);
        loads
    }

    pub(super) fn finish_loading(&self, topic: &str) {
        let mut log_begins_ms = 0;
        if self.store.log().min_offset().get() > 0 {
            match self.store.reader().earliest_time_of_all() {
                Ok(time_ms) => log_begins_ms = time_ms.unwrap_or(0),
                Err(error) => self.note_gap([topic], &error),
            }
        }
        if let Some(window) = self.windows.lock().get_mut(topic) {
            window.lacks_until(log_begins_ms);
            window.finish_loading();
        }
    }
}

impl Load {
    pub(super) fn topics(&self) -> impl Iterator<Item = &String> {
        self.begins_ms.keys()
    }

    /// Returns whether there is more to read.
    pub(super) fn advance(&mut self, dedup: &Dedup) -> bool {
        let windows = dedup.windows.lock();
        self.begins_ms
            .retain(|topic, _| windows.get(topic).is_some());
        drop(windows);
        if let Err(error) = self.read_chunk(dedup) {
            dedup.note_gap(self.topics(), &error);
            return false;
        }
        !self.begins_ms.is_empty() && !self.queues.is_at_end()
    }

    fn read_chunk(&mut self, dedup: &Dedup) -> Result<(), StoreError> {
        let earliest_ms = self.begins_ms.values().copied().min();
        let mut newest_ms = None;
        for (record, queue) in self.queues.next_chunk(&dedup.store)? {
            let record = MessageView::parse(record).ok();
            let Some(record) = record.filter(|record| record.physical_offset() < self.below) else {
                continue;
            };
            let stored_ms = Some(record.store_timestamp());
            newest_ms = newest_ms.max(stored_ms);
            if stored_ms < earliest_ms {
                self.queues.close(queue);
            }
            self.add(dedup, &record);
        }
        // A short window does not wait for the rest of a long one.
        if let Some(newest_ms) = newest_ms {
            self.begins_ms.retain(|_, begin_ms| *begin_ms <= newest_ms);
        }
        Ok(())
    }

    fn add(&mut self, dedup: &Dedup, record: &MessageView) {
        if let Some(identity) = Identity::of(&as_appended(record))
            && let Some(begin_ms) = self.begins_ms.get(identity.topic)
        {
            let entry = dedup.entry_of(identity, record);
            let mut windows = dedup.windows.lock();
            if record.store_timestamp() >= *begin_ms {
                if !windows.push_oldest(identity.topic, entry) {
                    self.begins_ms.remove(identity.topic);
                }
            } else if let Some(window) = windows.get_mut(identity.topic) {
                // It is missed if the window is made longer.
                window.lacks_until(record.store_timestamp());
            }
        }
    }
}
