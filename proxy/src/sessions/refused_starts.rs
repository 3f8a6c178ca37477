//! Remembers why a gRPC client was refused at startup, so that RocketMQ's Java SDK reports the real reason.
//!
//! A client starts by calling `QueryRoute` for its topics, and then sends its settings. If the proxy refuses the
//! settings, the stream ends. The Java SDK then repeats both steps twice, and reports only the last failure. Because
//! the SDK reuses the ended stream, that last failure would not show the original reason. The proxy therefore fails
//! each repeated `QueryRoute` with the original refusal.

use std::collections::VecDeque;
use std::time::Duration;

use minimq_protocol::message::hash::java_string_hash;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::sessions::member::Identity;
use crate::wire::status::{Refusal, Result};
use crate::wire::{Resource, Settings};

const MAX_CLIENTS: usize = 256;
const MAX_TOPICS_PER_CLIENT: usize = 1024;

struct RefusedStart {
    identity: Identity,
    /// The topics in the refused settings. Only their routes are refused, so a running client that has lost access to
    /// one topic can still look up others.
    topic_hashes: Vec<i32>,
    refusal: Refusal,
    refused_at: Instant,
}

/// The recent refusals, newest first, each kept for `lifetime`. They cannot be stored in the clients' sessions, because
/// a refused client has none.
pub(crate) struct RefusedStarts {
    latest: Mutex<VecDeque<RefusedStart>>,
    lifetime: Duration,
}

impl RefusedStarts {
    pub(crate) fn new(lifetime: Duration) -> Self {
        Self {
            latest: Mutex::default(),
            lifetime,
        }
    }

    pub(crate) fn record(&self, identity: &Identity, settings: &Settings, refusal: &Refusal) {
        let published = settings
            .publishing
            .iter()
            .flat_map(|publishing| &publishing.topics);
        let subscriptions = settings
            .subscription
            .iter()
            .flat_map(|subscription| &subscription.subscriptions);
        let topics = published.chain(subscriptions.flat_map(|entry| &entry.topic));
        let start = RefusedStart {
            identity: identity.clone(),
            topic_hashes: topics.take(MAX_TOPICS_PER_CLIENT).map(hash_of).collect(),
            refusal: Refusal::new(refusal.code, refusal.reason()),
            refused_at: Instant::now(),
        };
        self.forget(identity);
        let mut latest = self.latest.lock();
        latest.push_front(start);
        latest.truncate(MAX_CLIENTS);
    }

    pub(crate) fn forget(&self, identity: &Identity) {
        self.latest
            .lock()
            .retain(|start| start.identity != *identity);
    }

    /// For `QueryRoute`: returns the remembered refusal as an error, if this client's refused settings included
    /// `topic`.
    pub(crate) fn repeat_refusal(
        &self,
        identity: &Identity,
        topic: &Option<Resource>,
    ) -> Result<()> {
        let mut latest = self.latest.lock();
        latest.retain(|start| start.refused_at.elapsed() < self.lifetime);
        let found = latest.iter().find(|start| start.identity == *identity);
        match found.zip(topic.as_ref()) {
            Some((start, topic)) if start.topic_hashes.contains(&hash_of(topic)) => {
                Err(start.refusal.clone())
            }
            _ => Ok(()),
        }
    }
}

fn hash_of(topic: &Resource) -> i32 {
    java_string_hash(&topic.name)
}
