//! A producer's caches: which brokers are hung, which topics deduplicate, how large batches may be, and the queue
//! lists for keyed sends.

use std::collections::BTreeMap;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dashmap::DashMap;
use minimq_protocol::body::MessageQueue;
use parking_lot::RwLock;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use crate::routes::route::Route;

/// The brokers that sends avoid after a timeout.
#[derive(Default)]
pub(super) struct HungBrokers {
    /// By broker name: the guard of the task that checks whether the broker answers again.
    pub(super) probes: RwLock<HashMap<String, DropGuard>>,
    pub(super) version: AtomicU64,
}

impl HungBrokers {
    /// Grows whenever a broker is added or removed, so that callers can detect stale caches.
    pub(super) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    pub(super) fn is_empty(&self) -> bool {
        // Skip the lock if no broker was ever added.
        self.version() == 0 || self.probes.read().is_empty()
    }

    pub(super) fn contains(&self, broker: &str) -> bool {
        self.version() > 0 && self.probes.read().contains_key(broker)
    }

    /// Whether one of `queues` is on a broker that is neither `broker` nor hung.
    pub(super) fn has_alternative(&self, queues: &[MessageQueue], broker: &str) -> bool {
        queues
            .iter()
            .any(|queue| queue.broker_name != broker && !self.contains(&queue.broker_name))
    }

    pub(super) fn remove(&self, broker: &str) {
        if self.probes.write().remove(broker).is_some() {
            self.version.fetch_add(1, Ordering::Release);
        }
    }
}

/// By topic: whether it has a `dedup.window`. Brokers are queried only when a send needs the answer.
#[derive(Default)]
pub(super) struct DedupTopics(
    pub(super) DashMap<String, Arc<tokio::sync::Mutex<CachedDedupWindow>>>,
);

#[derive(Default)]
pub(super) struct CachedDedupWindow {
    /// `None` until a query has succeeded.
    pub(super) has_window: Option<bool>,
    pub(super) valid_until: Option<Instant>,
}

pub(super) struct LargeBatchLimit {
    /// `None` if the broker takes no large batches.
    pub(super) bytes: Option<usize>,
    pub(super) valid_until: Instant,
}

/// The queues of a topic among which keyed sends choose. They include those of sets that are down, so that an outage
/// does not move keys to other queues.
#[derive(Debug)]
pub(super) struct KeyedQueues {
    /// The cached route at the time when the list was built.
    pub(super) route: Arc<Route>,
    /// By broker set: the number of its queues in `queues`.
    pub(super) counts: BTreeMap<String, i32>,
    pub(super) queues: Vec<MessageQueue>,
}
