//! One-way sends, which the broker does not answer.

use minimq_protocol::body::MessageQueue;
use tokio::time::Instant;

use super::send::INITIAL_BACKOFF;
use super::shared::ProducerState;
use crate::error::{Error, Result};
use crate::message::outgoing::{Outgoing, SendTarget};

impl ProducerState {
    /// Once a connection has accepted the message, no other broker is tried.
    pub(super) async fn send_oneway(&self, outgoing: Outgoing) -> Result<()> {
        let outgoing = &self.compress(outgoing);
        let timeout = self.settings.timeout;
        let deadline = Instant::now() + timeout;
        let remaining = || deadline.saturating_duration_since(Instant::now());
        let _in_flight_permit = self.acquire_permit(timeout).await?;
        // This function may complete without ever yielding, so a loop of one-way sends could starve the connection's
        // writer task.
        tokio::task::coop::consume_budget().await;
        let route = self.route_with_deadline(&outgoing.topic, deadline).await?;
        // A message with a deduplication id may be bound to one broker, and then cannot fail over.
        let dedup_queue = self.dedup_queue(&route, outgoing)?;
        let target = dedup_queue
            .as_ref()
            .map_or(SendTarget::Any, SendTarget::Queue);
        let mut retries_left = self.settings.retries;
        let mut last_broker = None;
        loop {
            let queue = self.choose_queue(&route, &outgoing.topic, &target, last_broker)?;
            let addr = self
                .core
                .master_by(deadline, &outgoing.topic, &queue.broker_name)
                .await?;
            let can_fail_over = dedup_queue.is_none()
                && retries_left > 0
                && self
                    .hung_brokers
                    .has_alternative(&route.writable, &queue.broker_name);
            let attempt_timeout = self
                .attempt_timeout(can_fail_over, timeout)
                .min(remaining());
            let attempt = self.attempt_oneway(outgoing, queue, &addr);
            // `run_step_with_timeout` reports a timeout as `Error::Call`, so a timeout is retried too.
            match self
                .run_step_with_timeout(attempt_timeout, queue, &addr, attempt)
                .await
            {
                Err(Error::Call(_)) if retries_left > 0 && remaining() > INITIAL_BACKOFF => {
                    retries_left -= 1
                }
                result => return result,
            }
            // The first retry, which may go to another broker, needs no pause.
            let is_first_retry = last_broker.replace(&queue.broker_name).is_none();
            if !is_first_retry {
                tokio::time::sleep(INITIAL_BACKOFF).await;
            }
        }
    }

    async fn attempt_oneway(
        &self,
        outgoing: &Outgoing,
        queue: &MessageQueue,
        addr: &str,
    ) -> Result<()> {
        self.check_delay_level(addr, outgoing).await?;
        self.run_before_hooks(outgoing, queue, addr)?;
        let request = outgoing.request(&self.group, self.settings.new_topic_queues, queue);
        Ok(self.core.remoting.oneway(addr, request).await?)
    }
}
