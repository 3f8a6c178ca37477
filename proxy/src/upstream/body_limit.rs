//! The largest body that the proxy reads. It follows the brokers, whose limits can change while they run.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use minimq_common::config::{Config, Origin};
use parking_lot::Mutex;

use crate::config::ProxyConfig;

/// The end of the range of `maxMessageSize`.
const LARGEST_POSSIBLE: usize = 16_000_000;

pub(crate) struct BodyLimit {
    /// The proxy's own `maxMessageSize`, if it is set.
    ceiling: usize,
    /// By the address of the broker.
    of_brokers: Mutex<HashMap<Arc<str>, usize>>,
    current: AtomicUsize,
}

impl BodyLimit {
    pub(crate) fn new(config: &Config<ProxyConfig>) -> Self {
        let own = config.get().max_message_size;
        Self {
            ceiling: match config.origin("maxMessageSize") {
                Origin::Default => LARGEST_POSSIBLE,
                _ => own,
            },
            of_brokers: Mutex::default(),
            current: AtomicUsize::new(own),
        }
    }

    /// The highest limit of any broker. Each broker enforces its own.
    pub(crate) fn get(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    pub(crate) fn can_grow(&self) -> bool {
        self.get() < self.ceiling
    }

    pub(crate) fn note(&self, broker: &Arc<str>, limit: usize) {
        let mut of_brokers = self.of_brokers.lock();
        of_brokers.insert(broker.clone(), limit);
        let highest = of_brokers.values().copied().fold(limit, usize::max);
        self.current
            .store(highest.min(self.ceiling), Ordering::Relaxed);
    }
}
