//! Keeps the order of a connection's sends to a topic with `dedup.window` while they wait outside the connection's task.

use std::collections::BTreeMap;

use minimq_protocol::Command;
use minimq_protocol::internal::request_traits::Trait;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::services::Broker;

/// The topics for which a connection has unfinished work.
#[derive(Debug, Default)]
pub(crate) struct Lanes(BTreeMap<String, Lane>);

/// Each token is cancelled when its request has taken effect.
#[derive(Debug, Default)]
struct Lane {
    removals: Vec<CancellationToken>,
    /// So many of the last removals came after the last send, which itself waits for the others.
    new_removals: usize,
    last_send: Option<CancellationToken>,
}

/// A send's place in its lane. Dropping it lets the next one go on.
pub(crate) struct Turn {
    after: Vec<CancellationToken>,
    _done: DropGuard,
}

impl Turn {
    pub(crate) async fn wait(&self) {
        for earlier in &self.after {
            earlier.cancelled().await;
        }
    }
}

impl Lanes {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, topic: &str) -> bool {
        self.0.contains_key(topic)
    }

    /// If later sends must not overtake this request, they wait until the guard is dropped.
    pub(super) fn hold_for(&mut self, broker: &Broker, command: &Command) -> Option<DropGuard> {
        let topic = command
            .ext
            .get("topic")
            .filter(|_| Trait::RemovesMessages.applies_to(command.code))?;
        broker.sends.dedup.window_ms_of(topic)?;
        self.forget_finished();
        let done = CancellationToken::new();
        let lane = self.0.entry(topic.to_owned()).or_default();
        lane.removals.push(done.clone());
        lane.new_removals += 1;
        Some(done.drop_guard())
    }

    pub(crate) fn join(&mut self, topic: &str) -> Turn {
        let done = CancellationToken::new();
        let lane = self.0.entry(topic.to_owned()).or_default();
        let new_removals = std::mem::take(&mut lane.new_removals);
        let removals = lane.removals.iter().rev().take(new_removals).cloned();
        Turn {
            after: removals
                .chain(lane.last_send.replace(done.clone()))
                .collect(),
            _done: done.drop_guard(),
        }
    }

    /// Lets the sends finish that nothing holds up any more. The lane of a busy producer would otherwise never empty.
    pub(crate) async fn drain(&mut self, broker: &Broker) {
        for (topic, lane) in &self.0 {
            if let Some(last_send) = &lane.last_send
                && lane.removals.iter().all(CancellationToken::is_cancelled)
                && !broker.sends.dedup.is_loading(topic)
            {
                last_send.cancelled().await;
            }
        }
        self.forget_finished();
    }

    fn forget_finished(&mut self) {
        self.0.retain(|_, lane| {
            lane.removals.retain(|done| !done.is_cancelled());
            lane.last_send.take_if(|done| done.is_cancelled());
            !lane.removals.is_empty() || lane.last_send.is_some()
        });
    }
}
