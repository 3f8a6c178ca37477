//! Admin requests for groups in receive mode.

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::{ReceivedQueue, ReceivedQueues, SetModeRequest};
use minimq_protocol::code::{request, response};

use super::Admin;
use crate::error::Result;
use crate::error::answers::none_if_refused;

impl Admin {
    /// The queues that a group consumes in receive mode, with their counts of waiting and in-flight messages. Only
    /// mini-MQ brokers report these; other brokers contribute no queues.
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

    /// Sets how a group's Java consumers consume a topic. It affects only consumers that let the broker assign their
    /// queues (`setClientRebalance(false)`). `share` selects the mode:
    ///
    /// - `None`: pull mode.
    /// - `Some(0)`: receive mode, in which each member reads all queues.
    /// - `Some(n)`: receive mode, in which each member reads its own queues and those of `n` other members.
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
