//! Steers sends around brokers that do not answer. A send that may choose its broker leaves such a one in time to try
//! another, and later sends avoid it until it answers again.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::request;
use minimq_remoting::CallError;

use super::known::HungBrokers;
use super::shared::Shared;
use crate::core::Core;
use crate::error::{Error, Result};

/// However long a send may take, it waits no longer for one broker if there is another.
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(30);
/// The pause before each request that finds out whether a broker answers again.
const PROBE_PAUSE: Duration = Duration::from_secs(3);

/// How long a send with this time limit waits for a broker before it tries another.
pub(super) fn failover_time(timeout: Duration) -> Duration {
    (timeout / 3).min(MAX_FAILOVER_TIME)
}

impl Shared {
    /// Learns from an attempt whether the broker of a queue hangs.
    pub(super) fn observe_attempt<T>(
        &self,
        queue: &MessageQueue,
        result: &Result<T>,
        elapsed: Duration,
    ) {
        match result {
            Err(Error::Call(CallError::Timeout { timeout, .. })) => {
                self.observe_silence(queue, *timeout)
            }
            Ok(_) if self.hung.contains(&queue.broker_name) && elapsed < self.hung_after() => {
                self.hung.remove(&queue.broker_name)
            }
            _ => {}
        }
    }

    /// A shorter silence says nothing about the broker: the send may have been near its deadline.
    fn hung_after(&self) -> Duration {
        let failover = failover_time(self.settings.timeout);
        failover.min(self.settings.attempt_timeout.unwrap_or(failover)) / 2
    }

    fn observe_silence(&self, queue: &MessageQueue, silence: Duration) {
        let mut probes = self.hung.probes.write();
        if silence < self.hung_after() {
            return;
        }
        // Sends that are bound to this broker set fail until the route names a new master.
        let (core, topic) = (self.core.clone(), queue.topic.clone());
        self.core
            .runtime
            .spawn(async move { core.doubt_route(&topic).await });
        if probes.contains_key(&queue.broker_name) {
            return;
        }
        let probing = self.ending.child_token();
        probes.insert(queue.broker_name.clone(), probing.clone().drop_guard());
        self.hung.changes.fetch_add(1, Ordering::Release);
        drop(probes);
        tracing::warn!(
            broker = queue.broker_name,
            "the broker does not answer; sends prefer others until it does"
        );
        let probe = probe(Arc::downgrade(&self.core), self.hung.clone(), queue.clone());
        self.core
            .runtime
            .spawn(probing.run_until_cancelled_owned(probe));
    }

    /// Limits a step that waits for a broker before the message leaves. The error says that it was never sent.
    pub(super) async fn prepare_within(
        &self,
        limit: Duration,
        queue: &MessageQueue,
        addr: &str,
        step: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        tokio::time::timeout(limit, step).await.unwrap_or_else(|_| {
            self.observe_silence(queue, limit);
            Err(Error::Call(CallError::Connect {
                addr: addr.into(),
                reason: format!("no answer within {} ms", limit.as_millis()).into(),
            }))
        })
    }
}

/// Waits until the present master of a queue answers, or has left the routes. No message is risked to find that out.
async fn probe(core: Weak<Core>, hung: Arc<HungBrokers>, queue: MessageQueue) {
    loop {
        tokio::time::sleep(PROBE_PAUSE).await;
        let Some(core) = core.upgrade() else { return };
        let addrs = core.routes.broker(&queue.broker_name).unwrap_or_default();
        let Some(master) = addrs.get(&0) else { break };
        // A refusal is an answer too, so the broker need not know this request.
        let request = Command::request(request::DESCRIBE_FOR_SDK).with_ext("topic", &queue.topic);
        if core
            .remoting
            .call(master, request, PROBE_PAUSE)
            .await
            .is_ok()
        {
            break;
        }
        // No send fails any more that would bring the news of another master.
        core.doubt_route(&queue.topic).await;
    }
    hung.remove(&queue.broker_name);
}
