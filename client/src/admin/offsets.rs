//! Admin requests that read the offsets of queues, and read, reset or copy those of consumer groups.

use std::collections::BTreeMap;

use minimq_protocol::body::{
    ConsumerOffsetWrapper, DelayOffsetWrapper, GetConsumerStatusBody, MessageQueue,
    QueryCorrectionOffsetBody, ResetOffsetBody,
};
use minimq_protocol::code::request;
use minimq_protocol::header::{
    CloneGroupOffsetRequest, GetConsumerStatusRequest, GetEarliestMsgStoretimeRequest,
    GetEarliestMsgStoretimeResponse, QueryCorrectionOffsetRequest, ResetOffsetRequest, SEEK_FIELD,
};
use minimq_protocol::{Command, Language};

use super::Admin;
use crate::connection::queue_offsets::{OffsetSource, commit_offset_request};
use crate::error::Result;
use crate::error::answers::{body_of, header_of};
use crate::error::effects::SideEffects;

/// The `timestamp` of a reset to the end of the queues.
const END_OF_QUEUES: i64 = -1;

/// The new offset of a queue, for a group without connected members.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueReset {
    /// The queue.
    pub queue: MessageQueue,
    /// End of the queue.
    pub broker_offset: i64,
    /// The group's offset before the reset, if it had one.
    pub consumer_offset: Option<i64>,
    /// The offset of the first message at or after the requested time.
    pub timestamp_offset: i64,
    /// The group's offset after the reset.
    pub new_offset: i64,
}

impl Admin {
    /// The offset after the last message of a queue (30).
    pub async fn max_offset(&self, queue: &MessageQueue) -> Result<i64> {
        self.core
            .max_offset(OffsetSource::Any, queue, self.timeout)
            .await
    }

    /// The first offset of a queue (31).
    pub async fn min_offset(&self, queue: &MessageQueue) -> Result<i64> {
        self.core
            .min_offset(OffsetSource::Any, queue, self.timeout)
            .await
    }

    /// Offset of the first message of a queue that was stored at or after `timestamp`, in ms since 1970 (29).
    pub async fn search_offset(&self, queue: &MessageQueue, timestamp: i64) -> Result<i64> {
        let boundary_type = Some("LOWER");
        self.core
            .offset_at(
                OffsetSource::Any,
                queue,
                timestamp,
                boundary_type,
                self.timeout,
            )
            .await
    }

    /// When the first message of a queue was stored, in ms since 1970 (32).
    pub async fn earliest_store_time(&self, queue: &MessageQueue) -> Result<i64> {
        let addr = self.core.master_or_slave(queue).await?;
        let request_header = GetEarliestMsgStoretimeRequest {
            topic: &queue.topic,
            queue_id: queue.queue_id,
            bname: Some(&queue.broker_name),
        };
        let answer = self
            .call(
                &addr,
                Command::request_with(request::GET_EARLIEST_MSG_STORETIME, &request_header),
            )
            .await?;
        Ok(header_of::<GetEarliestMsgStoretimeResponse>(&addr, &answer)?.timestamp)
    }

    /// Offset of a group in a queue (14). `None` if it has none.
    pub async fn consumer_offset(&self, group: &str, queue: &MessageQueue) -> Result<Option<i64>> {
        let addr = self.core.master_or_slave(queue).await?;
        self.core
            .stored_offset(&addr, group, queue, self.timeout)
            .await
    }

    /// Sets the offset of a group in a queue at a broker (15).
    pub async fn set_consumer_offset(
        &self,
        addr: &str,
        group: &str,
        queue: &MessageQueue,
        offset: i64,
    ) -> Result<()> {
        self.call(addr, commit_offset_request(group, queue, offset))
            .await
            .map(drop)
    }

    /// Makes the running members of a group continue at `timestamp`, in ms (222). −1 means the end of the queues.
    /// Without `forward`, offsets only move backwards. Returns the new offsets by queue.
    pub async fn reset_offsets(
        &self,
        topic: &str,
        group: &str,
        timestamp: i64,
        forward: bool,
    ) -> Result<BTreeMap<MessageQueue, i64>> {
        let mut all = BTreeMap::new();
        let mut effects = SideEffects::None;
        for (_, addr) in self.brokers_of(topic).await? {
            let reset = self.reset_offsets_at(&addr, topic, group, timestamp, forward);
            all.extend(effects.track(reset.await)?);
        }
        Ok(all)
    }

    /// As [`reset_offsets`](Self::reset_offsets), at one broker.
    pub async fn reset_offsets_at(
        &self,
        addr: &str,
        topic: &str,
        group: &str,
        timestamp: i64,
        forward: bool,
    ) -> Result<BTreeMap<MessageQueue, i64>> {
        self.send_reset(addr, reset_request(topic, group, timestamp, forward))
            .await
    }

    /// As [`reset_offsets_at`](Self::reset_offsets_at), for members that use the C++ client, which expects the offsets
    /// in another format.
    pub async fn reset_cpp_offsets_at(
        &self,
        addr: &str,
        topic: &str,
        group: &str,
        timestamp: i64,
        forward: bool,
    ) -> Result<BTreeMap<MessageQueue, i64>> {
        let mut request = reset_request(topic, group, timestamp, forward);
        request.language = Language::Cpp;
        self.send_reset(addr, request).await
    }

    async fn send_reset(
        &self,
        addr: &str,
        request: Command,
    ) -> Result<BTreeMap<MessageQueue, i64>> {
        let answer = self.call_long(addr, request).await?;
        if answer.body.is_empty() {
            return Ok(BTreeMap::new());
        }
        Ok(body_of(addr, &answer, ResetOffsetBody::from_json)?.offset_table)
    }

    /// Changes the offsets of a group without running members, queue by queue. `timestamp` and `forward` are as in
    /// `reset_offsets`.
    pub async fn reset_offsets_offline(
        &self,
        topic: &str,
        group: &str,
        timestamp: i64,
        forward: bool,
    ) -> Result<Vec<QueueReset>> {
        let max_age = std::time::Duration::ZERO;
        let route = self.core.refresh_route(topic, max_age).await?;
        self.reset_queues_offline(&route.readable, group, timestamp, forward)
            .await
    }

    /// As [`reset_offsets_offline`](Self::reset_offsets_offline), in these queues.
    pub async fn reset_queues_offline(
        &self,
        queues: &[MessageQueue],
        group: &str,
        timestamp: i64,
        forward: bool,
    ) -> Result<Vec<QueueReset>> {
        // Read all offsets before setting any. Once a new group has an offset in one queue, the broker places the
        // group at the beginning of the other queues. Without `forward`, those queues would then not be reset.
        let mut resets = Vec::new();
        for queue in queues {
            resets.push(self.plan_reset(queue, group, timestamp, forward).await?);
        }
        let mut effects = SideEffects::None;
        for reset in &resets {
            // Skip a queue whose offset would have to move ahead without `forward`.
            if reset.new_offset == reset.timestamp_offset {
                effects.track(self.seek(group, reset).await)?;
            }
        }
        Ok(resets)
    }

    async fn seek(&self, group: &str, reset: &QueueReset) -> Result<()> {
        let addr = self.core.master_or_slave(&reset.queue).await?;
        // A seek makes running consumers continue from this offset. Even a group that seems offline may have some, for
        // example if the broker has just restarted.
        let request = commit_offset_request(group, &reset.queue, reset.new_offset);
        let request = request.with_ext(SEEK_FIELD, "true");
        self.call(&addr, request).await.map(drop)
    }

    async fn plan_reset(
        &self,
        queue: &MessageQueue,
        group: &str,
        timestamp: i64,
        forward: bool,
    ) -> Result<QueueReset> {
        let broker_offset = self.max_offset(queue).await?;
        let consumer_offset = self.consumer_offset(group, queue).await?;
        let timestamp_offset = match timestamp {
            END_OF_QUEUES => broker_offset,
            _ => self.search_offset(queue, timestamp).await?,
        };
        // Moving ahead skips messages, so it needs `forward`.
        let new_offset = match consumer_offset {
            Some(current) if !forward => timestamp_offset.min(current),
            _ => timestamp_offset,
        };
        Ok(QueueReset {
            queue: queue.clone(),
            broker_offset,
            consumer_offset,
            timestamp_offset,
            new_offset,
        })
    }

    /// The offsets that running members of a group have reached, by client id (223). `client_id` selects one member.
    pub async fn consumer_status(
        &self,
        topic: &str,
        group: &str,
        client_id: Option<&str>,
    ) -> Result<BTreeMap<String, BTreeMap<MessageQueue, i64>>> {
        let addr = self.first_broker_of(topic).await?;
        let header = GetConsumerStatusRequest {
            topic,
            group,
            client_addr: client_id,
        };
        let request = Command::request_with(request::INVOKE_BROKER_TO_GET_CONSUMER_STATUS, &header);
        let found = self
            .fetch_with_long_timeout(&addr, request, GetConsumerStatusBody::from_json)
            .await?;
        Ok(found.consumer_table)
    }

    /// Copies a group's offsets to another group (314), at every broker of the source group. Unless `offline` is set,
    /// skips the topics to which the source group's running members do not subscribe.
    pub async fn clone_offsets(
        &self,
        from: &str,
        to: &str,
        topic: Option<&str>,
        offline: bool,
    ) -> Result<()> {
        let mut effects = SideEffects::None;
        for (_, addr) in self.brokers_of_group(from).await? {
            effects.track(self.clone_offsets_at(&addr, from, to, topic, offline).await)?;
        }
        Ok(())
    }

    /// As [`clone_offsets`](Self::clone_offsets), at one broker.
    pub async fn clone_offsets_at(
        &self,
        addr: &str,
        from: &str,
        to: &str,
        topic: Option<&str>,
        offline: bool,
    ) -> Result<()> {
        let header = CloneGroupOffsetRequest {
            src_group: from,
            dest_group: to,
            topic,
            offline,
        };
        let request = Command::request_with(request::CLONE_GROUP_OFFSET, &header);
        self.call_long(addr, request).await.map(drop)
    }

    /// For each queue id of a topic at a broker, the lowest offset among the groups that are not in `without` (308). If
    /// `group` is behind that offset, the value is `i64::MAX` instead. To detect that, list `group` in `without`, so
    /// that its own offset is not the lowest.
    pub async fn correction_offsets(
        &self,
        addr: &str,
        topic: &str,
        group: &str,
        without: &[&str],
    ) -> Result<BTreeMap<i32, i64>> {
        let without = without.join(",");
        let header = QueryCorrectionOffsetRequest {
            filter_groups: (!without.is_empty()).then_some(without.as_str()),
            compare_group: group,
            topic,
        };
        let request = Command::request_with(request::QUERY_CORRECTION_OFFSET, &header);
        let found = self
            .fetch(addr, request, QueryCorrectionOffsetBody::from_json)
            .await?;
        Ok(found.correction_offsets)
    }

    /// Offsets of all groups at a broker (43).
    pub async fn all_consumer_offsets(&self, addr: &str) -> Result<ConsumerOffsetWrapper> {
        let request = Command::request(request::GET_ALL_CONSUMER_OFFSET);
        self.fetch_with_long_timeout(addr, request, ConsumerOffsetWrapper::from_json)
            .await
    }

    /// How far a broker has delivered the messages of each delay level (45).
    pub async fn delay_offsets(&self, addr: &str) -> Result<DelayOffsetWrapper> {
        let request = Command::request(request::GET_ALL_DELAY_OFFSET);
        self.fetch(addr, request, DelayOffsetWrapper::from_json)
            .await
    }
}

fn reset_request(topic: &str, group: &str, timestamp: i64, forward: bool) -> Command {
    let header = ResetOffsetRequest {
        topic,
        group,
        timestamp,
        is_force: forward,
        queue_id: None,
        offset: None,
    };
    Command::request_with(request::INVOKE_BROKER_TO_RESET_OFFSET, &header)
}
