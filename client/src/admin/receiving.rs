//! Admin requests for receive mode (RocketMQ's POP), in which consumers acknowledge single messages instead of owning
//! queues: per-queue stats, and switching RocketMQ's Java consumers to that mode. Numbers in parentheses are request
//! codes.

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::{ReceivedQueue, ReceivedQueues, SetModeRequest};
use minimq_protocol::code::{request, response};

use super::Admin;
use crate::core::none_if_refused;
use crate::error::Result;

impl Admin {
    /// The queues from which a group receives, with their counts of waiting and in-flight messages (31008). Only
    /// mini-MQ brokers report these.
    pub async fn received_queues(&self, group: &str) -> Result<Vec<ReceivedQueue>> {
        let brokers = self.brokers_of_group(group).await?;
        let answers = join_all(
            brokers
                .iter()
                .map(|(_, addr)| self.received_queues_at(addr, group)),
        )
        .await;
        Ok(answers.into_iter().collect::<Result<Vec<_>>>()?.concat())
    }

    /// As [`received_queues`](Self::received_queues), at one broker.
    pub async fn received_queues_at(&self, addr: &str, group: &str) -> Result<Vec<ReceivedQueue>> {
        let request =
            Command::request(request::GET_RECEIVED_QUEUES).with_ext("consumerGroup", group);
        let found = self.fetch(addr, request, ReceivedQueues::from_json).await;
        let found = none_if_refused(response::REQUEST_CODE_NOT_SUPPORTED, found)?;
        Ok(found.map(|found| found.queues).unwrap_or_default())
    }

    /// Sets how a group's Java consumers with `setClientRebalance(false)` consume a topic (401). If `share` is `None`,
    /// they pull. With `Some(n)` they use receive mode, each from its own queues and those of `n` other members; 0
    /// means all queues.
    pub async fn set_consume_mode(
        &self,
        addr: &str,
        group: &str,
        topic: &str,
        share: Option<i32>,
    ) -> Result<()> {
        let body = SetModeRequest {
            consumer_group: group.to_owned(),
            mode: share.map_or("PULL", |_| "POP").to_owned(),
            pop_share_queue_num: share.unwrap_or(0),
            topic: topic.to_owned(),
        };
        self.call(
            addr,
            Command::request(request::SET_MESSAGE_REQUEST_MODE).with_body(body.to_wire()),
        )
        .await
        .map(drop)
    }
}
