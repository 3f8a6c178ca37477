//! Loads new deduplication windows from the consume queues, newest message first and a chunk at a time.
//! After a read error, `record_gap` marks the window as incomplete: such a window may miss duplicates.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::message::MessageView;
use minimq_store::StoreError;

use super::Dedup;
use super::identity::{Identity, WAITING_TOPICS, as_appended};
use super::newest_first::NewestFirst;

/// A backward scan of one topic's queues, or of the system queues that hold the waiting messages of all topics.
pub(super) struct WindowLoad {
    queues: NewestFirst,
    /// The topics that still need this scan, each with the start time of its window.
    window_starts_ms: BTreeMap<String, i64>,
    /// Only records below this log offset are loaded. The windows already have the later ones.
    end_offset: i64,
}

impl Dedup {
    /// Starts to load the windows of `topics` from the records below the log offset `indexed_end`. Indexes the
    /// undispatched ones, and returns the scans that load the rest.
    pub(super) fn start_loads(
        &self,
        topics: &BTreeSet<String>,
        indexed_end: i64,
    ) -> Vec<WindowLoad> {
        if topics.is_empty() {
            return Vec::new();
        }
        let now_ms = self.clock.now_ms();
        let windows = self.windows.lock();
        let window_starts_ms: BTreeMap<String, i64> = topics
            .iter()
            .filter_map(|topic| {
                Some((topic.clone(), now_ms - windows.get(topic)?.rule.window_ms()))
            })
            .collect();
        drop(windows);
        // Records that are not dispatched yet must be read from the log. Some of them are unconfirmed, and producers
        // are especially likely to send those again.
        let end_offset = self.store.dispatcher().position().get().min(indexed_end);
        let scanned = self.scan(end_offset..indexed_end, |identity, record| {
            let mut windows = self.windows.lock();
            if topics.contains(identity.topic) && windows.covers(identity.topic, record) {
                windows.push_newest(identity.topic, self.entry_of(identity, record));
            }
        });
        if let Err(error) = scanned {
            self.record_gap(topics, &error);
        }
        let mut loads = Vec::new();
        let mut start_load = |scanned_topics: &[&str], window_starts_ms: BTreeMap<String, i64>| {
            let queues = scanned_topics
                .iter()
                .flat_map(|topic| self.store.queues().of_topic(topic));
            match NewestFirst::new(&self.store, queues, end_offset) {
                Ok(queues) => loads.push(WindowLoad {
                    queues,
                    window_starts_ms,
                    end_offset,
                }),
                Err(error) => self.record_gap(window_starts_ms.keys(), &error),
            }
        };
        for (topic, start_ms) in &window_starts_ms {
            start_load(&[topic], [(topic.clone(), *start_ms)].into());
        }
        start_load(&WAITING_TOPICS, window_starts_ms);
        loads
    }

    /// Marks a topic's window as loaded. If old log files were deleted, the window is complete only from the oldest
    /// remaining record on.
    pub(super) fn finish_loading(&self, topic: &str) {
        let mut log_start_ms = 0;
        if self.store.log().min_offset().get() > 0 {
            match self.store.reader().earliest_time_of_all() {
                Ok(time_ms) => log_start_ms = time_ms.unwrap_or(0),
                Err(error) => self.record_gap([topic], &error),
            }
        }
        if let Some(window) = self.windows.lock().get_mut(topic) {
            window.mark_incomplete_until(log_start_ms);
            window.finish_loading();
        }
    }
}

impl WindowLoad {
    pub(super) fn topics(&self) -> impl Iterator<Item = &String> {
        self.window_starts_ms.keys()
    }

    pub(super) fn forget(&mut self, topic: &str) {
        self.window_starts_ms.remove(topic);
    }

    /// Reads one chunk. Returns whether there is more to read.
    pub(super) fn advance(&mut self, dedup: &Dedup) -> bool {
        if let Err(error) = self.read_chunk(dedup) {
            dedup.record_gap(self.topics(), &error);
            return false;
        }
        !self.window_starts_ms.is_empty() && !self.queues.is_at_end()
    }

    fn read_chunk(&mut self, dedup: &Dedup) -> Result<(), StoreError> {
        let earliest_ms = self.window_starts_ms.values().copied().min();
        let mut newest_ms = None;
        for (record, queue) in self.queues.next_chunk(&dedup.store)? {
            let record = MessageView::parse(record).ok();
            let Some(record) = record.filter(|record| record.physical_offset() < self.end_offset)
            else {
                continue;
            };
            let stored_ms = Some(record.store_timestamp());
            newest_ms = newest_ms.max(stored_ms);
            // The rest of this queue is older than every window.
            if stored_ms < earliest_ms {
                self.queues.close(queue);
            }
            self.add_to_window(dedup, &record);
        }
        // Stop loading a topic if all records of this chunk are older than its window. A short window then does not
        // wait for the scan of a longer one.
        if let Some(newest_ms) = newest_ms {
            self.window_starts_ms
                .retain(|_, start_ms| *start_ms <= newest_ms);
        }
        Ok(())
    }

    fn add_to_window(&mut self, dedup: &Dedup, record: &MessageView) {
        if let Some(identity) = Identity::from_message(&as_appended(record))
            && let Some(start_ms) = self.window_starts_ms.get(identity.topic)
        {
            let entry = dedup.entry_of(identity, record);
            let mut windows = dedup.windows.lock();
            if !windows.covers(identity.topic, record) {
                return;
            }
            if record.store_timestamp() >= *start_ms {
                let had_room = windows.push_oldest(identity.topic, entry);
                if !had_room {
                    self.window_starts_ms.remove(identity.topic);
                }
            } else if let Some(window) = windows.get_mut(identity.topic) {
                // The record is too old to be indexed. Mark the window as incomplete, so that it does not claim to
                // cover the record if `dedup.window` is raised later.
                window.mark_incomplete_until(record.store_timestamp());
            }
        }
    }
}
