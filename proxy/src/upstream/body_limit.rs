//! The maximum message body size that the proxy accepts. It follows the limits that the brokers report, which can
//! change at run time.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use minimq_common::config::{Config, Origin};
use parking_lot::Mutex;

use crate::config::ProxyConfig;

/// The highest value that `maxMessageSize` can have.
const MAX_POSSIBLE_LIMIT: usize = 16_000_000;

pub(crate) struct BodyLimit {
    /// The proxy's own `maxMessageSize` if it is set, and otherwise the highest possible value.
    ceiling: usize,
    broker_limits: Mutex<HashMap<Arc<str>, usize>>,
    current: AtomicUsize,
}

impl BodyLimit {
    pub(crate) fn new(config: &Config<ProxyConfig>) -> Self {
        let configured = config.get().max_message_size;
        Self {
            ceiling: match config.origin("maxMessageSize") {
                Origin::Default => MAX_POSSIBLE_LIMIT,
                _ => configured,
            },
            broker_limits: Mutex::default(),
            current: AtomicUsize::new(configured),
        }
    }

    /// The highest limit that any broker has reported, capped at `ceiling`. Before the first report, it is the
    /// configured value. A broker with a lower limit refuses larger messages itself.
    pub(crate) fn get(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    pub(crate) fn can_grow(&self) -> bool {
        self.get() < self.ceiling
    }

    pub(crate) fn record_broker_limit(&self, broker: &Arc<str>, limit: usize) {
        let mut broker_limits = self.broker_limits.lock();
        broker_limits.insert(broker.clone(), limit);
        let highest = broker_limits.values().copied().fold(limit, usize::max);
        self.current
            .store(highest.min(self.ceiling), Ordering::Relaxed);
    }
}
