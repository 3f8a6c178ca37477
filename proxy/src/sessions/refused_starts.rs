//! Remembers why a gRPC client's first settings were refused, so that the Java SDK reports the real reason.
//!
//! After such a refusal, that SDK tries to start twice more and reports only the last failure. Those attempts write to
//! the `Telemetry` stream that has already ended, which hides the reason. But each attempt begins with `QueryRoute`, so
//! the proxy repeats the refusal there.

use std::collections::VecDeque;
use std::time::Duration;

use minimq_protocol::hash::java_string_hash;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::sessions::member::Identity;
use crate::wire::status::{Refusal, Result};
use crate::wire::{Resource, Settings};

const MAX_CLIENTS: usize = 256;
const MAX_TOPICS: usize = 1024;

struct RefusedStart {
    identity: Identity,
    /// The hashes of the topics in the refused settings. Routes of other topics are still served, for a running client
    /// that has lost one right.
    topics: Vec<i32>,
    refusal: Refusal,
    refused_at: Instant,
}

/// The recent refusals, newest first. Not part of the sessions, because a refused client keeps no session.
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
        let entries = settings
            .subscription
            .iter()
            .flat_map(|subscription| &subscription.subscriptions);
        let topics = published.chain(entries.flat_map(|entry| &entry.topic));
        let start = RefusedStart {
            identity: identity.clone(),
            topics: topics.take(MAX_TOPICS).map(hash_of).collect(),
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

    /// Fails if settings of this client that name this topic have just been refused.
    pub(crate) fn check(&self, identity: &Identity, topic: &Option<Resource>) -> Result<()> {
        let mut latest = self.latest.lock();
        latest.retain(|start| start.refused_at.elapsed() < self.lifetime);
        let found = latest.iter().find(|start| start.identity == *identity);
        match found.zip(topic.as_ref()) {
            Some((start, topic)) if start.topics.contains(&hash_of(topic)) => {
                Err(start.refusal.clone())
            }
            _ => Ok(()),
        }
    }
}

fn hash_of(topic: &Resource) -> i32 {
    java_string_hash(&topic.name)
}
