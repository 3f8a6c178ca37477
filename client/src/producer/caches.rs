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

/// The brokers at which a send has timed out. Sends avoid them until they answer again.
#[derive(Default)]
pub(super) struct HungBrokers {
    /// By broker name. The guard ends the task that probes the broker.
    pub(super) probes: RwLock<HashMap<String, DropGuard>>,
    pub(super) changes: AtomicU64,
}

impl HungBrokers {
    /// How often a broker was added or removed.
    pub(super) fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    pub(super) fn is_empty(&self) -> bool {
        // Skip the lock if no broker was ever added.
        self.changes() == 0 || self.probes.read().is_empty()
    }

    pub(super) fn contains(&self, broker: &str) -> bool {
        self.changes() > 0 && self.probes.read().contains_key(broker)
    }

    /// Whether one of the queues is at another broker, which is not hung.
    pub(super) fn has_alternative(&self, queues: &[MessageQueue], broker: &str) -> bool {
        queues
            .iter()
            .any(|queue| queue.broker_name != broker && !self.contains(&queue.broker_name))
    }

    pub(super) fn remove(&self, broker: &str) {
        if self.probes.write().remove(broker).is_some() {
            self.changes.fetch_add(1, Ordering::Release);
        }
    }
}

/// By topic: whether it has the attribute `dedup.window`. Brokers are asked only when this affects where a message is
/// sent.
#[derive(Default)]
pub(super) struct DedupTopics(
    pub(super) DashMap<String, Arc<tokio::sync::Mutex<CachedDedupWindow>>>,
);

#[derive(Default)]
pub(super) struct CachedDedupWindow {
    pub(super) has_window: Option<bool>,
    /// When the cached value expires.
    pub(super) valid_until: Option<Instant>,
}

/// The queues of a topic for [`strict_order`](super::ProducerBuilder::strict_order), including those of brokers that
/// are down.
#[derive(Debug)]
pub(super) struct StrictOrderQueues {
    /// The route from which the list was built. `None` after a broker has reported that the list may be stale.
    pub(super) route: Option<Arc<Route>>,
    /// The queue count of every broker that has appeared in the topic's route.
    pub(super) counts: BTreeMap<String, i32>,
    pub(super) queues: Vec<MessageQueue>,
}
