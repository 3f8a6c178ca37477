//! Sends that have no answer.

use minimq_protocol::body::MessageQueue;
use tokio::time::Instant;

use super::outgoing::{Outgoing, Target};
use super::send::FIRST_PAUSE;
use super::shared::Shared;
use crate::error::{Error, Result};

impl Shared {
    /// Once a connection has taken the message, no other broker is tried.
    pub(super) async fn send_oneway(&self, outgoing: &Outgoing) -> Result<()> {
        let timeout = self.settings.timeout;
        let deadline = Instant::now() + timeout;
        let left = || deadline.saturating_duration_since(Instant::now());
        let _permit = self.permit(timeout).await?;
        // Nothing else need wait, and a loop of these sends must let the connection's task write.
        tokio::task::coop::consume_budget().await;
        let route = self.route_until(&outgoing.topic, deadline).await?;
        let home = self.home_queue(&route, outgoing, deadline).await?;
        let target = home.as_ref().map_or(Target::Any, Target::Queue);
        let mut retries = self.settings.retries;
        let mut last = None;
        loop {
            let queue = self.queue(&route, &outgoing.topic, &target, last)?;
            let addr = self
                .core
                .master(&outgoing.topic, &queue.broker_name)
                .await?;
            let may_move = home.is_none()
                && retries > 0
                && self
                    .hung
                    .has_alternative(&route.writable, &queue.broker_name);
            let limit = self.attempt_limit(may_move, timeout).min(left());
            let attempt = self.attempt_oneway(outgoing, queue, &addr);
            match self.prepare_within(limit, queue, &addr, attempt).await {
                Err(Error::Call(_)) if retries > 0 && left() > FIRST_PAUSE => retries -= 1,
                result => return result,
            }
            // The first retry, which may go to another broker, needs no pause.
            if last.replace(&queue.broker_name).is_some() {
                tokio::time::sleep(FIRST_PAUSE).await;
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
        self.before(outgoing, queue, addr)?;
        let request = outgoing.request(&self.group, self.settings.new_topic_queues, queue);
        Ok(self.core.remoting.oneway(addr, request).await?)
    }
}
