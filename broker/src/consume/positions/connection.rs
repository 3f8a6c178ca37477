//! The offsets that the broker has exchanged on one connection. The connection's task owns this state, so it needs no
//! lock.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use super::history::{History, Jump, PullOffset};
use super::{EndRule, GroupQueue};

/// If a connection uses more queues than this, its state is cleared, and it is then treated like a new connection.
const MAX_QUEUES_REMEMBERED: usize = 1 << 16;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct QueueRead {
    /// The queue's `History` when the consumer last got or sent a valid offset. It shows whether the queue has forked
    /// since.
    pub(super) history: Option<History>,
    pub(super) has_pulled: bool,
    /// The broker's last redirection of this consumer to another offset.
    pub(super) jump: Option<Jump>,
    /// The consumer has asked for the group's offset, and the group had none in this topic. Its next pull or commit
    /// shows where the group starts.
    pub(super) awaits_start: bool,
    /// The rule that the consumer named when it asked for the offset.
    pub(super) end_rule: EndRule,
    /// The consumer has followed a seek, but the broker has failed to record that in the journal. The next pull tries
    /// again.
    pub(super) has_unrecorded_arrival: bool,
}

/// A client's requests for a queue's end, or for the offset at a time. These requests name no group, so they are kept
/// apart from `QueueRead`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lookups {
    /// The queue's history at the time of the answers.
    pub(super) history: History,
    /// The answer to the last request for the queue's end.
    pub(super) end: Option<i64>,
    /// The time for which the client has last searched the queue.
    pub(super) time_ms: Option<i64>,
}

impl Lookups {
    /// The history to which a connection's first offset belongs, or `None` if these lookups do not explain the offset.
    ///
    /// A lookup of the end explains any pull without a commit, because Java's polling consumer looks up the end before
    /// each seek. With a commit, it explains only the end itself: an application may ask for the end to show its lag,
    /// while its push consumer still holds an old offset.
    pub(super) fn history_of(self, pull: PullOffset) -> Option<History> {
        let is_chosen = !pull.commits || self.end == Some(pull.offset) || self.time_ms.is_some();
        is_chosen.then_some(self.history)
    }
}

/// The maps are keyed by hashes instead of names, so that a pull allocates nothing.
#[derive(Debug, Default)]
pub(crate) struct ConnectionReads {
    pub(super) connection_id: u64,
    hasher: RandomState,
    reads: HashMap<u64, QueueRead>,
    lookups: HashMap<u64, Lookups>,
}

impl ConnectionReads {
    pub(crate) fn new(connection_id: u64) -> Self {
        Self {
            connection_id,
            ..Self::default()
        }
    }

    pub(super) fn read(&self, queue: GroupQueue<'_>) -> QueueRead {
        let read = self.reads.get(&self.hasher.hash_one(queue));
        read.copied().unwrap_or_default()
    }

    pub(super) fn read_mut(&mut self, queue: GroupQueue<'_>) -> &mut QueueRead {
        bounded_entry(&mut self.reads, self.hasher.hash_one(queue))
    }

    pub(super) fn lookups(&self, topic: &str, queue_id: i32) -> Option<Lookups> {
        let key = self.hasher.hash_one((topic, queue_id));
        self.lookups.get(&key).copied()
    }

    pub(super) fn lookups_mut(&mut self, topic: &str, queue_id: i32) -> &mut Lookups {
        bounded_entry(&mut self.lookups, self.hasher.hash_one((topic, queue_id)))
    }
}

fn bounded_entry<V: Default>(map: &mut HashMap<u64, V>, key: u64) -> &mut V {
    if map.len() > MAX_QUEUES_REMEMBERED {
        map.clear();
    }
    map.entry(key).or_default()
}
