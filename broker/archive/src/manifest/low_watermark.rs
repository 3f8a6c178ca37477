//! A topic's low watermark.

use std::collections::BTreeMap;

/// The start of a topic's readable messages, as a commit log offset, a store time and an offset in each queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LowWatermark {
    /// Messages below this commit log offset are hidden.
    pub below: i64,
    /// The store time that corresponds to `below`.
    pub before_ms: i64,
    /// The first readable offset of each queue, by queue id. Storing these avoids a search in the archive. In an update
    /// for `raise`, the map has only the queues whose first offset changes.
    pub first_offsets: BTreeMap<i32, i64>,
}

impl LowWatermark {
    /// The lowest valid value of `below`, since 0 means "no low watermark". It hides only the record at log offset 0,
    /// which is a journal record and not a message.
    pub const LOWEST: i64 = 1;

    /// Splits the low watermark into one or more parts with at most `max_queues` queues each, because journal records
    /// have a limited size. Merging the parts with `raise` gives the original.
    #[must_use]
    pub fn split(&self, max_queues: usize) -> Vec<Self> {
        let part = |first_offsets: &[(i32, i64)]| Self {
            first_offsets: first_offsets.iter().copied().collect(),
            ..*self
        };
        let first_offsets = Vec::from_iter(self.first_offsets.clone());
        if first_offsets.is_empty() {
            return vec![part(&[])];
        }
        first_offsets.chunks(max_queues).map(part).collect()
    }

    /// Raises each field to the maximum of `self` and `other`.
    pub fn raise(&mut self, other: Self) {
        self.below = self.below.max(other.below);
        self.before_ms = self.before_ms.max(other.before_ms);
        for (queue_id, first) in other.first_offsets {
            let current = self.first_offsets.entry(queue_id).or_default();
            *current = first.max(*current);
        }
    }

    /// The first readable offset of a queue, or 0 if the queue has no entry.
    #[must_use]
    pub fn first_offset(&self, queue_id: i32) -> i64 {
        self.first_offsets.get(&queue_id).copied().unwrap_or(0)
    }
}
