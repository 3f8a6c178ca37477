//! Routes sends around hung brokers. A send that may choose its broker gives up early enough to try another. Later
//! sends avoid the hung broker until it answers a background probe or a send.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::{MASTER_ID, MessageQueue};
use minimq_protocol::code::request;
use minimq_remoting::CallError;

use super::caches::HungBrokers;
use super::shared::ProducerState;
use crate::connection::core::Core;
use crate::error::{Error, Result};

/// The longest wait for one broker if another is available, whatever the send's timeout.
const MAX_FAILOVER_TIME: Duration = Duration::from_secs(30);
/// The pause between probes of a hung broker, and the timeout of each.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// How long a send with this time limit waits for a broker before it tries another.
pub(super) fn failover_time(timeout: Duration) -> Duration {
    (timeout / 3).min(MAX_FAILOVER_TIME)
}

impl ProducerState {
    pub(super) fn observe_attempt<T>(
        &self,
        queue: &MessageQueue,
        result: &Result<T>,
        elapsed: Duration,
    ) {
        match result {
            Err(Error::Call(CallError::Timeout { timeout, .. })) => {
                self.observe_timeout(queue, *timeout)
            }
            Ok(_)
                if self.hung_brokers.contains(&queue.broker_name)
                    && elapsed < self.hung_threshold() =>
            {
                self.hung_brokers.remove(&queue.broker_name)
            }
            _ => {}
        }
    }

    /// A broker counts as hung only if it has left a request unanswered for this long. A shorter timeout proves
    /// nothing, because the send may have been near its deadline.
    fn hung_threshold(&self) -> Duration {
        let failover = failover_time(self.settings.timeout);
        failover.min(self.settings.attempt_timeout.unwrap_or(failover)) / 2
    }

    fn observe_timeout(&self, queue: &MessageQueue, waited: Duration) {
        let mut probes = self.hung_brokers.probes.write();
        if waited < self.hung_threshold() {
            return;
        }
        // Refresh the route: sends that must go to this broker keep failing until the route names a new master.
        let (core, topic) = (self.core.clone(), queue.topic.clone());
        self.core
            .runtime
            .spawn(async move { core.refresh_route_after_error(&topic).await });
        if probes.contains_key(&queue.broker_name) {
            return;
        }
        let probe_cancellation = self.stopping.child_token();
        probes.insert(
            queue.broker_name.clone(),
            probe_cancellation.clone().drop_guard(),
        );
        self.hung_brokers.version.fetch_add(1, Ordering::Release);
        drop(probes);
        tracing::warn!(
            broker = queue.broker_name,
            "the broker does not answer; sends prefer others until it does"
        );
        let probe = probe(
            Arc::downgrade(&self.core),
            self.hung_brokers.clone(),
            queue.clone(),
        );
        self.core
            .runtime
            .spawn(probe_cancellation.run_until_cancelled_owned(probe));
    }

    /// Runs a step that precedes the send, such as connecting. If the step exceeds `limit`, returns a connect error, so
    /// that the message counts as never sent.
    pub(super) async fn run_step_with_timeout(
        &self,
        limit: Duration,
        queue: &MessageQueue,
        addr: &str,
        step: impl Future<Output = Result<()>>,
    ) -> Result<()> {
        tokio::time::timeout(limit, step).await.unwrap_or_else(|_| {
            self.observe_timeout(queue, limit);
            Err(Error::Call(CallError::Connect {
                addr: addr.into(),
                reason: minimq_remoting::ConnectFailure::unreachable(format!(
                    "no answer within {} ms",
                    limit.as_millis()
                )),
            }))
        })
    }
}

/// Probes the master of the queue's broker set until it answers or has left the routes. The broker then no longer
/// counts as hung.
async fn probe(core: Weak<Core>, hung: Arc<HungBrokers>, queue: MessageQueue) {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let Some(core) = core.upgrade() else { return };
        let addrs = core.routes.broker(&queue.broker_name).unwrap_or_default();
        let Some(master) = addrs.get(&MASTER_ID) else {
            break;
        };
        // Any answer shows that the broker is responsive, even a refusal.
        let request = Command::request(request::DESCRIBE_FOR_SDK).with_ext("topic", &queue.topic);
        if core
            .remoting
            .call(master, request, PROBE_INTERVAL)
            .await
            .is_ok()
        {
            break;
        }
        // Sends now avoid this broker, so no failed send would trigger the route refresh that finds a new master.
        core.refresh_route_after_error(&queue.topic).await;
    }
    hung.remove(&queue.broker_name);
}
