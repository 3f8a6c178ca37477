//! Preserves the order of one connection's sends to a topic when deduplication makes them wait in separate tasks.
//!
//! A deduplicated send waits while the topic's window loads. It also waits for the connection's earlier *removals*:
//! requests that remove messages, such as the recall of a timed message. A resend of a removed message is not a
//! duplicate, so the removal must take effect first.
//!
//! Each topic with such waits has a *pending queue*. It holds no requests, only their completion signals. For example,
//! let recalls and sends arrive in the order R1, S1, R2, S2. Then S1 waits for R1, and S2 waits for S1 and R2.

use std::collections::BTreeMap;

use minimq_protocol::Command;
use minimq_protocol::code::traits::Trait;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::produce::Plan;
use crate::services::Broker;

/// One connection's pending queues, by topic.
#[derive(Debug, Default)]
pub(crate) struct PendingQueues(BTreeMap<String, PendingQueue>);

/// Each token is cancelled when its request has taken effect.
#[derive(Debug, Default)]
struct PendingQueue {
    removals: Vec<CancellationToken>,
    /// The number of removals that arrived after the last send. The next send waits only for these, because the last
    /// send already waits for the others.
    new_removals: usize,
    last_send: Option<CancellationToken>,
}

/// A send's position in its queue. Dropping it lets the next send proceed.
pub(crate) struct QueueTicket {
    predecessors: Vec<CancellationToken>,
    _done: DropGuard,
}

impl QueueTicket {
    pub(crate) async fn wait(&self) {
        for earlier in &self.predecessors {
            earlier.cancelled().await;
        }
    }
}

impl PendingQueues {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the send must join its topic's queue.
    pub(crate) fn holds_up(&self, plan: &Plan<'_>) -> bool {
        let queue = self.0.get(plan.header.topic);
        queue.is_some_and(|queue| plan.dedup_rule.is_some() || queue.last_send.is_some())
    }

    /// If `command` removes messages from a topic, makes later deduplicated sends to that topic wait until the returned
    /// guard is dropped.
    pub(super) fn register_removal(&mut self, command: &Command) -> Option<DropGuard> {
        let topic = command
            .ext
            .get("topic")
            .filter(|_| Trait::RemovesMessages.applies_to(command.code))?;
        self.forget_finished();
        let done = CancellationToken::new();
        let queue = self.0.entry(topic.to_owned()).or_default();
        queue.removals.push(done.clone());
        queue.new_removals += 1;
        Some(done.drop_guard())
    }

    pub(crate) fn enqueue_send(&mut self, topic: &str) -> QueueTicket {
        let done = CancellationToken::new();
        let queue = self.0.entry(topic.to_owned()).or_default();
        let new_removals = std::mem::take(&mut queue.new_removals);
        let removals = queue.removals.iter().rev().take(new_removals).cloned();
        QueueTicket {
            predecessors: removals
                .chain(queue.last_send.replace(done.clone()))
                .collect(),
            _done: done.drop_guard(),
        }
    }

    /// Waits for the last send of each queue that is no longer blocked by a removal or a loading window, and removes
    /// that queue. Call it before the connection's next batch of sends. Otherwise a busy producer would keep a queue
    /// alive forever, because new sends must join a topic's queue as long as it exists.
    pub(crate) async fn drain(&mut self, broker: &Broker) {
        for (topic, queue) in &self.0 {
            if let Some(last_send) = &queue.last_send
                && queue.removals.iter().all(CancellationToken::is_cancelled)
                && !broker.sends.dedup.is_loading(topic)
            {
                last_send.cancelled().await;
            }
        }
        self.forget_finished();
    }

    fn forget_finished(&mut self) {
        self.0.retain(|_, queue| {
            queue.removals.retain(|done| !done.is_cancelled());
            queue.last_send.take_if(|done| done.is_cancelled());
            !queue.removals.is_empty() || queue.last_send.is_some()
        });
    }
}
