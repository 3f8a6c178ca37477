//! Changes that the name servers do not know yet.

use std::sync::Arc;

use minimq_protocol::body::TopicConfig;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

/// Counts changes, and records which of them the name servers know.
#[derive(Debug, Default)]
pub struct Registration {
    pub(super) changed: Notify,
    pub(super) news: Mutex<News>,
    /// Number of the last change that the name servers know.
    pub(super) told: watch::Sender<u64>,
}

/// The last change.
#[derive(Debug, Clone, Default)]
pub(super) struct News {
    /// Changes so far.
    pub(super) changes: u64,
    /// The topic that was created or changed, if the last change consists only of that.
    pub(super) topic: Option<Arc<TopicConfig>>,
}

impl Registration {
    /// Topics or filter servers have changed: the name servers are called soon.
    pub fn changed(&self) {
        self.add(None);
    }

    /// Records that one topic was created or changed.
    pub(crate) fn topic_changed(&self, topic: &Arc<TopicConfig>) {
        self.add(Some(topic.clone()));
    }

    fn add(&self, topic: Option<Arc<TopicConfig>>) {
        let mut news = self.news.lock();
        let changes = news.changes + 1;
        *news = News { changes, topic };
        self.changed.notify_one();
    }

    /// Returns when the name servers that answer know all changes so far.
    pub(crate) async fn all_told(&self) {
        let wanted = self.changes();
        // `self` owns the sender, so this cannot fail.
        let _ = self.told.subscribe().wait_for(|told| *told >= wanted).await;
    }

    /// How many changes there were so far.
    pub fn changes(&self) -> u64 {
        self.news.lock().changes
    }
}
