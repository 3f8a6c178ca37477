//! What a producer has learnt about brokers and topics.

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
        // Additions and removals are counted, so the lock is not needed while there has been none.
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

/// Which topics have a window. Brokers are asked only when that decides where a message goes.
#[derive(Default)]
pub(super) struct DedupTopics(pub(super) DashMap<String, Arc<tokio::sync::Mutex<Known>>>);

#[derive(Default)]
pub(super) struct Known {
    pub(super) has_window: Option<bool>,
    /// Sends that want to know after this time ask again.
    pub(super) valid_until: Option<Instant>,
}

/// The queues of a topic for [`strict_order`](super::ProducerBuilder::strict_order), whether their brokers are there or not.
#[derive(Debug)]
pub(super) struct AllQueues {
    /// The route from which they were last updated. `None`: a broker has said that they may be out of date.
    pub(super) route: Option<Arc<Route>>,
    /// The number of queues of each broker that a route has had.
    pub(super) counts: BTreeMap<String, i32>,
    pub(super) queues: Vec<MessageQueue>,
}
