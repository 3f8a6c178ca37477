//! Keeps consumers from skipping messages after a failover that lost messages. New messages then reuse the lost
//! offsets, so a running consumer that had read the lost messages asks for too high an offset. Its first pull is
//! therefore rewound to where the queue ended at the failover.
//!
//! A *reader* is whatever owns an offset in a queue: a consumer group or, if the group's members keep their own
//! offsets, one member's connection.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use minimq_store::LogStore;
use tokio::time::Instant;

use crate::base::Mutex;

use super::GroupQueue;

/// How long after a failover offsets are clamped. Apache RocketMQ's consumers find a new master within 33 s; the
/// remainder is a margin for a slow name server.
const CLAMP_WINDOW: Duration = Duration::from_secs(120);

/// The ends of the queues at the last failover that may have lost messages.
#[derive(Debug, Default)]
pub(crate) struct Rewinds {
    /// Whether `failover` is set. Lets pulls skip the lock in the normal case.
    is_active: AtomicBool,
    failover: Mutex<Option<Failover>>,
}

#[derive(Debug)]
struct Failover {
    until: Instant,
    /// Each queue's end offset at the failover, by the hash of topic and queue id.
    queue_ends: HashMap<u64, i64>,
    /// Hashes of the readers that have got an offset from this master, and need no more clamping.
    synced_readers: HashSet<u64>,
    hasher: RandomState,
}

impl Rewinds {
    /// Records the queue ends. Called when this broker becomes master and may lack messages that consumers have read.
    pub(crate) fn record_failover(&self, log: &LogStore) {
        let hasher = RandomState::new();
        let mut queue_ends = HashMap::new();
        log.each_queue(|topic, queue_id, next| {
            _ = queue_ends.insert(hasher.hash_one((topic, queue_id)), next)
        });
        let until = Instant::now() + CLAMP_WINDOW;
        let synced_readers = HashSet::new();
        *self.failover.lock() = Some(Failover {
            until,
            queue_ends,
            synced_readers,
            hasher,
        });
        self.is_active.store(true, Ordering::Release);
    }

    /// Runs `work` on the last failover. Returns `None` if there is none, or its window has passed.
    fn with_recent_failover<R>(&self, work: impl FnOnce(&mut Failover) -> R) -> Option<R> {
        if !self.is_active.load(Ordering::Acquire) {
            return None;
        }
        let mut failover = self.failover.lock();
        if failover
            .take_if(|failover| failover.until < Instant::now())
            .is_some()
        {
            self.is_active.store(false, Ordering::Release);
        }
        failover.as_mut().map(work)
    }

    /// Limits `offset` to the queue's end at the failover, unless the reader has already got an offset from this
    /// master. `connection` is `None` if the reader is the whole group.
    pub(crate) fn clamp_offset(
        &self,
        queue: GroupQueue<'_>,
        connection: Option<u64>,
        offset: i64,
    ) -> i64 {
        let limit = self.with_recent_failover(|failover| {
            let end = failover
                .queue_ends
                .get(&failover.hasher.hash_one((queue.topic, queue.queue_id)));
            let reader = failover.hasher.hash_one((queue, connection));
            let is_synced = failover.synced_readers.contains(&reader);
            (!is_synced).then(|| end.copied().unwrap_or(0))
        });
        limit.flatten().map_or(offset, |end| offset.min(end))
    }

    /// Stops clamping in this queue, for both the group and this connection, because their next offset comes from this
    /// master.
    pub(crate) fn mark_synced(&self, queue: GroupQueue<'_>, connection: u64) {
        self.with_recent_failover(|failover| {
            let reader = |connection| failover.hasher.hash_one((queue, connection));
            let both = [None, Some(connection)].map(reader);
            failover.synced_readers.extend(both);
        });
    }
}
