//! The windows of all topics, which share `maxDedupBytes`. At that limit the largest window is halved, so a busy topic
//! does not shorten the window of a quiet one.

use std::collections::{BTreeMap, BTreeSet};

use minimq_protocol::message::MessageView;

use super::Rule;
use super::identity::as_appended;
use super::window::{Entry, SLOT_BYTES, Window};

const MIN_CAPACITY: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Windows {
    /// Every message below this log offset is already indexed, or is left to the load of a new window.
    pub(super) indexed_below: i64,
    /// The topics for which a send or a commit has needed a window.
    pub(super) requested: BTreeSet<String>,
    by_topic: BTreeMap<String, Window>,
    by_capacity: BTreeSet<(usize, String)>,
    /// The sum of all capacities.
    slots: usize,
    max_slots: usize,
}

impl Windows {
    pub(super) fn get(&self, topic: &str) -> Option<&Window> {
        self.by_topic.get(topic)
    }

    pub(super) fn get_mut(&mut self, topic: &str) -> Option<&mut Window> {
        self.by_topic.get_mut(topic)
    }

    /// Whether the topic has a window, and `record` belongs in it.
    pub(super) fn covers<B: AsRef<[u8]>>(&self, topic: &str, record: &MessageView<B>) -> bool {
        self.get(topic)
            .is_some_and(|window| window.rule.covers(&as_appended(record)))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &Window)> {
        self.by_topic
            .iter()
            .map(|(topic, window)| (topic.as_str(), window))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_topic.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.slots * SLOT_BYTES
    }

    /// Creates, updates and removes windows, so that exactly these topics have one. A window starts anew if its new rule
    /// covers more messages. Returns the topics whose windows were removed or started anew.
    pub(super) fn set_topics(&mut self, rules: BTreeMap<String, Rule>) -> Vec<String> {
        let obsolete = self.topics_where(|topic, window| {
            !rules
                .get(topic)
                .is_some_and(|rule| window.rule.includes(*rule))
        });
        for topic in &obsolete {
            self.resize(topic, |_| 0);
            self.by_topic.remove(topic);
        }
        for (topic, rule) in rules {
            self.by_topic.entry(topic).or_default().rule = rule;
        }
        obsolete
    }

    pub(super) fn set_limit(&mut self, bytes: usize) {
        self.max_slots = bytes / SLOT_BYTES;
        while self.slots > self.max_slots && self.halve_largest(0) {}
    }

    /// Forgets old messages, and frees the memory of windows that are mostly empty.
    pub(super) fn expire(&mut self, now_ms: i64, log_start: i64) {
        for window in self.by_topic.values_mut() {
            window.expire(now_ms, log_start);
        }
        let is_sparse =
            |_: &str, window: &Window| window.capacity() > MIN_CAPACITY.max(4 * window.len());
        for topic in self.topics_where(is_sparse) {
            self.resize(&topic, |capacity| capacity / 2);
        }
    }

    pub(super) fn push_newest(&mut self, topic: &str, entry: Entry) {
        if let Some(window) = self.grown_if_full(topic) {
            window.push_newest(entry);
        }
    }

    /// Returns whether there was room.
    pub(super) fn push_oldest(&mut self, topic: &str, entry: Entry) -> bool {
        self.grown_if_full(topic)
            .is_some_and(|window| window.push_oldest(entry))
    }

    /// Returns the topic's window, after doubling its capacity if it is full. At the memory limit, it grows only if
    /// another window is more than twice as large.
    fn grown_if_full(&mut self, topic: &str) -> Option<&mut Window> {
        let window = self.get(topic)?;
        if window.is_full() {
            let new_capacity = MIN_CAPACITY.max(2 * window.capacity());
            let fits = self.slots + new_capacity - window.capacity() <= self.max_slots;
            if fits || self.halve_largest(new_capacity) {
                self.resize(topic, |_| new_capacity);
            }
        }
        self.get_mut(topic)
    }

    /// Halves the largest window if its capacity exceeds `above`. Returns whether it did.
    fn halve_largest(&mut self, above: usize) -> bool {
        let largest = self
            .by_capacity
            .last()
            .filter(|(capacity, _)| *capacity > above);
        let Some((_, topic)) = largest.cloned() else {
            return false;
        };
        self.resize(&topic, |capacity| capacity / 2);
        true
    }

    fn resize(&mut self, topic: &str, new_capacity: impl FnOnce(usize) -> usize) {
        let Some(window) = self.by_topic.get_mut(topic) else {
            return;
        };
        let old_capacity = window.capacity();
        let capacity = new_capacity(old_capacity);
        window.resize(capacity);
        self.slots = self.slots - old_capacity + capacity;
        self.by_capacity.remove(&(old_capacity, topic.to_owned()));
        if capacity > 0 {
            self.by_capacity.insert((capacity, topic.to_owned()));
        }
    }

    pub(super) fn topics_where(&self, predicate: impl Fn(&str, &Window) -> bool) -> Vec<String> {
        let chosen = self
            .iter()
            .filter(|(topic, window)| predicate(topic, window));
        chosen.map(|(topic, _)| topic.to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_window_gives_way_and_memory_stays_within_the_limit() {
        let limit = 1024 * SLOT_BYTES;
        let mut windows = Windows::default();
        windows.set_limit(limit);
        windows.set_topics(
            ["busy", "quiet"]
                .map(|topic| (topic.to_owned(), Rule::AllMessages { window_ms: 60_000 }))
                .into(),
        );
        // "busy" takes all slots before "quiet" gets the first of its 100 messages.
        for log_offset in 1..=20_000 {
            let topic = if log_offset > 10_000 && log_offset % 100 == 0 {
                "quiet"
            } else {
                "busy"
            };
            let (hash, stored_ms) = (log_offset as u64, 0);
            windows.push_newest(topic, Entry::new(hash, log_offset, stored_ms));
            assert!(windows.bytes() <= limit);
        }
        let lengths =
            |windows: &Windows| Vec::from_iter(windows.iter().map(|(_, window)| window.len()));
        assert_eq!(lengths(&windows), [512, 100]);
        windows.set_limit(limit / 4);
        assert_eq!(lengths(&windows), [128, 100]);
        // The log now starts at the last message.
        windows.expire(0, 20_000);
        assert_eq!(lengths(&windows), [0, 1]);
        // The window's 60 s have passed since the store time, which is rounded up to 1 s.
        windows.expire(61_000, 0);
        assert_eq!(lengths(&windows), [0, 0]);
        assert_eq!(
            windows.bytes(),
            limit / 16,
            "each expiry has halved both windows"
        );
        windows.set_topics(BTreeMap::new());
        assert_eq!(windows.bytes(), 0);
    }
}
