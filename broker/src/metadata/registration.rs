//! Tracks which changes of topics and filter servers have been registered with the name servers. Request handlers
//! record changes here, and can wait for their registration. A background task sends the registrations.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::TopicConfig;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::base::{Mutex, OrderedWatch};

/// How long a request waits for its change to be registered.
pub(crate) const REGISTRATION_WAIT: Duration = Duration::from_millis(300);

/// Maximum number of changes that are registered incrementally. A name server that is further behind gets the whole
/// topic table.
const MAX_INCREMENTAL_CHANGES: usize = 64;

/// Counts the changes since startup, and how many of them are registered.
#[derive(Debug, Default)]
pub struct Registration {
    pub(crate) changed: Notify,
    pub(crate) recent: Mutex<RecentChanges>,
    /// The number of changes that the name servers have been sent.
    pub(crate) registered: OrderedWatch<u64>,
    /// For each name server, why the last registration failed; `None` if it succeeded.
    last_errors: Mutex<HashMap<String, Option<String>>>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct RecentChanges {
    /// The number of changes since startup.
    pub(crate) total_count: u64,
    /// The topic of each recent change. Cleared by any change that does not concern exactly one topic.
    topics: VecDeque<Arc<TopicConfig>>,
}

impl RecentChanges {
    /// The topics of the last `count` changes. `None` if they are not all known, so that a full registration is needed.
    pub(crate) fn last(&self, count: u64) -> Option<Vec<Arc<TopicConfig>>> {
        let first = self.topics.len().checked_sub(count as usize)?;
        Some(self.topics.range(first..).cloned().collect())
    }
}

impl Registration {
    /// Records a change of topics or filter servers that needs a full registration, and wakes the background task.
    pub fn changed(&self) {
        self.add(None);
    }

    pub(crate) fn topic_changed(&self, topic: &Arc<TopicConfig>) {
        self.add(Some(topic.clone()));
    }

    fn add(&self, topic: Option<Arc<TopicConfig>>) {
        let mut recent = self.recent.lock();
        recent.total_count += 1;
        match topic {
            Some(topic) => recent.topics.push_back(topic),
            None => recent.topics.clear(),
        }
        if recent.topics.len() > MAX_INCREMENTAL_CHANGES {
            recent.topics.pop_front();
        }
        self.changed.notify_one();
    }

    pub(crate) fn record_result(&self, server: &str, error: Option<String>) {
        self.last_errors.lock().insert(server.to_owned(), error);
    }

    /// Why this broker is registered with none of `servers`. `None` if any has accepted it, or the list is empty.
    pub(crate) fn problem(&self, servers: &[String]) -> Option<String> {
        let last_errors = self.last_errors.lock();
        // `None` for a server that has accepted the registration. `collect` then returns `None` too.
        let reason_of = |server: &String| match last_errors.get(server) {
            Some(error) => Some(format!("{server}: {}", error.as_ref()?)),
            None => Some(format!("{server}: it has not answered yet")),
        };
        let reasons = servers.iter().map(reason_of).collect::<Option<Vec<_>>>()?;
        (!reasons.is_empty()).then(|| {
            format!(
                "no name server has this broker in its routes ({})",
                reasons.join("; ")
            )
        })
    }

    /// Returns when the reachable name servers know all changes so far.
    pub(crate) async fn wait_until_registered(&self) {
        let target = self.changes();
        self.registered
            .until(|registered| registered >= target)
            .await;
    }

    /// Waits for the registration, for at most `REGISTRATION_WAIT`. A client that has created a topic then finds it in
    /// its next route query, as with RocketMQ 4.9.8, which registers before it answers.
    pub(crate) async fn wait_briefly(&self, stopping: &CancellationToken) {
        self.wait_with_timeout(REGISTRATION_WAIT, stopping).await;
    }

    pub(crate) async fn wait_with_timeout(&self, timeout: Duration, stopping: &CancellationToken) {
        stopping
            .run_until_cancelled(tokio::time::timeout(timeout, self.wait_until_registered()))
            .await;
    }

    /// How many changes there were so far.
    pub fn changes(&self) -> u64 {
        self.recent.lock().total_count
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_topics_are_registered_incrementally_until_anything_else_changes() {
        let registration = Registration::default();
        let last = |count| {
            let topics = registration.recent.lock().last(count)?;
            Some(
                topics
                    .iter()
                    .map(|topic| topic.topic_name.clone())
                    .collect::<Vec<_>>(),
            )
        };
        for number in 0..100 {
            registration.topic_changed(&TopicConfig::new(number.to_string()).into());
        }
        assert_eq!(last(2).unwrap(), ["98", "99"]);
        assert_eq!(last(MAX_INCREMENTAL_CHANGES as u64 + 1), None);
        registration.changed();
        registration.topic_changed(&TopicConfig::new("new").into());
        assert_eq!(last(1).unwrap(), ["new"]);
        assert_eq!(last(2), None);
    }
}
