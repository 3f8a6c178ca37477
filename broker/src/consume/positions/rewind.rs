//! Keeps consumers from skipping messages after a failover that lost messages. New messages then reuse the lost
//! offsets, so a running consumer that had read the lost messages asks for too high an offset. Its first pull is
//! therefore rewound to where the queue ended at the failover.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use minimq_store::LogStore;
use tokio::time::Instant;

use crate::base::Mutex;

use super::GroupQueue;

/// How long after a failover offsets are clamped. Apache RocketMQ's consumers find a new master within 33 s; the rest
/// allows for a slow name server.
const WINDOW: Duration = Duration::from_secs(120);

/// The ends of the queues at the last failover that may have lost messages.
#[derive(Debug, Default)]
pub(crate) struct Rewinds {
    is_active: AtomicBool,
    failover: Mutex<Option<Failover>>,
}

#[derive(Debug)]
struct Failover {
    until: Instant,
    /// Each queue's end offset at the failover, by the hash of topic and queue id.
    ends: HashMap<u64, i64>,
    /// Hashes of the readers that have got an offset from this master, and need no more clamping.
    synced_readers: HashSet<u64>,
    hasher: RandomState,
}

impl Rewinds {
    /// Records the queue ends. Called when this broker becomes master and may lack messages that consumers have read.
    pub(crate) fn record_failover(&self, log: &LogStore) {
        let hasher = RandomState::new();
        let mut ends = HashMap::new();
        log.each_queue(|topic, queue_id, next| {
            _ = ends.insert(hasher.hash_one((topic, queue_id)), next)
        });
        let until = Instant::now() + WINDOW;
        let synced_readers = HashSet::new();
        *self.failover.lock() = Some(Failover {
            until,
            ends,
            synced_readers,
            hasher,
        });
        self.is_active.store(true, Ordering::Release);
    }

    fn within_window<R>(&self, work: impl FnOnce(&mut Failover) -> R) -> Option<R> {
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

    /// Clamps an offset that the reader may have from the old master to the queue's end at the failover. The reader is
    /// the group, or one `connection` of a group whose members each keep their own offsets.
    pub(crate) fn clamp_offset(
        &self,
        queue: GroupQueue<'_>,
        connection: Option<u64>,
        offset: i64,
    ) -> i64 {
        let limit = self.within_window(|failover| {
            let end = failover
                .ends
                .get(&failover.hasher.hash_one((queue.topic, queue.queue_id)));
            let reader = failover.hasher.hash_one((queue, connection));
            let is_synced = failover.synced_readers.contains(&reader);
            (!is_synced).then(|| end.copied().unwrap_or(0))
        });
        limit.flatten().map_or(offset, |end| offset.min(end))
    }

    /// Records that the reader's next offset comes from this master.
    pub(crate) fn mark_synced(&self, queue: GroupQueue<'_>, connection: u64) {
        self.within_window(|failover| {
            let reader = |connection| failover.hasher.hash_one((queue, connection));
            let both = [None, Some(connection)].map(reader);
            failover.synced_readers.extend(both);
        });
    }
}
