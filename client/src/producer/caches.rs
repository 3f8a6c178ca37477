//! A producer's caches: which brokers are hung, which topics deduplicate, and the queue lists for strictly ordered
//! sends.

use std::collections::BTreeMap;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dashmap::DashMap;
use minimq_protocol::body::MessageQueue;
use parking_lot::RwLock;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use crate::route::Route;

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

/// The queues of a topic for [`strict_order`](super::ProducerBuilder::strict_order). The list includes the queues of
/// brokers that are down, so that an outage does not move keys to other queues.
#[derive(Debug)]
pub(super) struct StrictOrderQueues {
    /// The route from which the list was built. `None` after a broker has refused a send because of a stale route.
    pub(super) route: Option<Arc<Route>>,
    /// The queue count of every broker that has appeared in the topic's route.
    pub(super) queue_counts: BTreeMap<String, i32>,
    pub(super) queues: Vec<MessageQueue>,
}
