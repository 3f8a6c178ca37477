//! The point below which the messages of a topic have expired or were purged.

use std::collections::BTreeMap;

/// Where a topic begins.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Floor {
    /// A log offset.
    pub below: i64,
    /// The store time that this stands for.
    pub before_ms: i64,
    /// The first queue offsets from there on, by queue id. They spare a search in the archive. A change names only queues that move.
    pub firsts: BTreeMap<i32, i64>,
}

impl Floor {
    /// The lowest log offset of a floor, since 0 stands for none. The journal's first record lies there, so it hides no message.
    pub const LOWEST: i64 = 1;

    /// One or more parts, each with at most `most` queues.
    #[must_use]
    pub fn split(&self, most: usize) -> Vec<Self> {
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
    pub fn raise(&mut self, other: Self) {
        self.below = self.below.max(other.below);
        self.before_ms = self.before_ms.max(other.before_ms);
        for (queue_id, first) in other.firsts {
            let known = self.firsts.entry(queue_id).or_default();
            *known = first.max(*known);
        }
    }

    /// The first offset that it leaves of a queue.
    #[must_use]
    pub fn first(&self, queue_id: i32) -> i64 {
        self.firsts.get(&queue_id).copied().unwrap_or(0)
    }
}
