//! A cache of the settings of SQS's queues, so that a send or receive needs no further request to a broker.

use std::collections::HashMap;
use std::time::Duration;

use minimq_common::sqs::QueueSettings;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::time::Instant;

pub(crate) struct QueueSettingsCache {
    lifetime: Duration,
    /// When the cache was last emptied, and the settings by topic. Emptying it as a whole also drops unused queues.
    entries: Mutex<(Instant, HashMap<String, QueueSettings>)>,
}

impl QueueSettingsCache {
    pub(crate) fn new(lifetime: Duration) -> Self {
        Self {
            lifetime,
            entries: Mutex::new((Instant::now(), HashMap::new())),
        }
    }

    pub(crate) fn get(&self, topic: &str) -> Option<QueueSettings> {
        self.current().get(topic).cloned()
    }

    pub(crate) fn insert(&self, topic: &str, settings: QueueSettings) {
        self.current().insert(topic.to_owned(), settings);
    }

    pub(crate) fn invalidate(&self, topic: &str) {
        self.current().remove(topic);
    }

    fn current(&self) -> MappedMutexGuard<'_, HashMap<String, QueueSettings>> {
        let mut entries = self.entries.lock();
        if entries.0.elapsed() >= self.lifetime {
            *entries = (Instant::now(), HashMap::new());
        }
        MutexGuard::map(entries, |(_, by_topic)| by_topic)
    }
}
