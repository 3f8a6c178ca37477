//! Requests for the offsets of queues and consumer groups, shared by consumers and `Admin`.

use std::time::Duration;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    FROM_BEGINNING_FIELD, GetMaxOffsetRequest, GetMaxOffsetResponse, GetMinOffsetRequest,
    GetMinOffsetResponse, QueryConsumerOffsetRequest, QueryConsumerOffsetResponse,
    STRICT_END_FIELD, SearchOffsetRequest, SearchOffsetResponse, UpdateConsumerOffsetRequest,
};
use minimq_protocol::{Command, Header, NoHeader};

use crate::connection::core::Core;
use crate::error::Result;
use crate::error::answers::{header_of, none_if_refused};

/// Which of a queue's brokers may answer an offset query.
#[derive(Clone, Copy)]
pub(crate) enum OffsetSource {
    /// Only the master. A consumer's start offset must come from there, because a slave may be far behind.
    Master,
    /// The master, or a slave while there is no master.
    Any,
}

#[derive(Clone, Copy)]
pub(crate) enum QueueEdge {
    Beginning,
    End,
}

impl Core {
    async fn query_broker<H: for<'a> Header<'a>>(
        &self,
        source: OffsetSource,
        queue: &MessageQueue,
        request: Command,
        timeout: Duration,
    ) -> Result<H> {
        let addr = match source {
            OffsetSource::Master => self.master(&queue.topic, &queue.broker_name).await?,
            OffsetSource::Any => self.master_or_slave(queue).await?,
        };
        header_of(&addr, &self.call(&addr, request, timeout).await?)
    }

    /// The offset after the queue's last message.
    pub(crate) async fn max_offset(
        &self,
        source: OffsetSource,
        queue: &MessageQueue,
        timeout: Duration,
    ) -> Result<i64> {
        let header = GetMaxOffsetRequest {
            topic: &queue.topic,
            queue_id: queue.queue_id,
            bname: Some(&queue.broker_name),
        };
        let request = Command::request_with(request::GET_MAX_OFFSET, &header);
        let answer: GetMaxOffsetResponse =
            self.query_broker(source, queue, request, timeout).await?;
        Ok(answer.offset)
    }

    pub(crate) async fn min_offset(
        &self,
        source: OffsetSource,
        queue: &MessageQueue,
        timeout: Duration,
    ) -> Result<i64> {
        let header = GetMinOffsetRequest {
            topic: &queue.topic,
            queue_id: queue.queue_id,
            bname: Some(&queue.broker_name),
        };
        let request = Command::request_with(request::GET_MIN_OFFSET, &header);
        let answer: GetMinOffsetResponse =
            self.query_broker(source, queue, request, timeout).await?;
        Ok(answer.offset)
    }

    /// Searches a queue by store time, in ms since 1970. Returns the offset of the nearest message or, with the
    /// `boundary_type` `LOWER`, of the first message at or after that time.
    pub(crate) async fn offset_at(
        &self,
        source: OffsetSource,
        queue: &MessageQueue,
        timestamp: i64,
        boundary_type: Option<&str>,
        timeout: Duration,
    ) -> Result<i64> {
        let header = SearchOffsetRequest {
            topic: &queue.topic,
            queue_id: queue.queue_id,
            timestamp,
            boundary_type,
            bname: Some(&queue.broker_name),
        };
        let request = Command::request_with(request::SEARCH_OFFSET_BY_TIMESTAMP, &header);
        let answer: SearchOffsetResponse =
            self.query_broker(source, queue, request, timeout).await?;
        Ok(answer.offset)
    }

    /// Offset of the first message stored at or after a time, or else the end of the queue. A RocketMQ 4.x broker
    /// ignores the boundary type, and returns the nearest message.
    pub(crate) async fn first_offset_since(
        &self,
        queue: &MessageQueue,
        timestamp: i64,
        timeout: Duration,
    ) -> Result<i64> {
        self.offset_at(
            OffsetSource::Master,
            queue,
            timestamp,
            Some("LOWER"),
            timeout,
        )
        .await
    }

    /// Whether a group has committed an offset in a queue. [`Self::stored_offset`] cannot tell, because it lets the
    /// broker answer with a default start offset.
    pub(crate) async fn has_stored_offset(
        &self,
        group: &str,
        queue: &MessageQueue,
        timeout: Duration,
    ) -> Result<bool> {
        let header = QueryConsumerOffsetRequest {
            consumer_group: group,
            topic: &queue.topic,
            queue_id: queue.queue_id,
            set_zero_if_not_found: Some(false),
            bname: Some(&queue.broker_name),
        };
        let request = Command::request_with(request::QUERY_CONSUMER_OFFSET, &header);
        let answer = self
            .query_broker(OffsetSource::Any, queue, request, timeout)
            .await;
        Ok(none_if_refused::<NoHeader>(response::QUERY_NOT_FOUND, answer)?.is_some())
    }

    /// The group's committed offset. For a group without one, returns the broker's default start offset, or `None` if
    /// the broker answers "not found".
    pub(crate) async fn stored_offset(
        &self,
        addr: &str,
        group: &str,
        queue: &MessageQueue,
        timeout: Duration,
    ) -> Result<Option<i64>> {
        self.query_offset(addr, query_offset_request(group, queue), timeout)
            .await
    }

    /// As [`Self::stored_offset`], and tells a mini-MQ broker where a new group will start.
    pub(crate) async fn offset_before_start(
        &self,
        start: QueueEdge,
        group: &str,
        queue: &MessageQueue,
        timeout: Duration,
    ) -> Result<Option<i64>> {
        let addr = self.master_or_slave(queue).await?;
        let field = match start {
            QueueEdge::Beginning => FROM_BEGINNING_FIELD,
            QueueEdge::End => STRICT_END_FIELD,
        };
        let request = query_offset_request(group, queue).with_ext(field, "true");
        self.query_offset(&addr, request, timeout).await
    }

    async fn query_offset(
        &self,
        addr: &str,
        request: Command,
        timeout: Duration,
    ) -> Result<Option<i64>> {
        let answer = self.call(addr, request, timeout).await;
        // Only "not found" becomes `None`. Mistaking another error for it would make the consumer start like a new
        // group, and skip messages.
        let Some(answer) = none_if_refused(response::QUERY_NOT_FOUND, answer)? else {
            return Ok(None);
        };
        let found: QueryConsumerOffsetResponse = header_of(addr, &answer)?;
        Ok(Some(found.offset))
    }
}

fn query_offset_request(group: &str, queue: &MessageQueue) -> Command {
    let header = QueryConsumerOffsetRequest {
        consumer_group: group,
        topic: &queue.topic,
        queue_id: queue.queue_id,
        set_zero_if_not_found: None,
        bname: Some(&queue.broker_name),
    };
    Command::request_with(request::QUERY_CONSUMER_OFFSET, &header)
}

pub(crate) fn commit_offset_request(group: &str, queue: &MessageQueue, offset: i64) -> Command {
    let header = UpdateConsumerOffsetRequest {
        consumer_group: group,
        topic: &queue.topic,
        queue_id: queue.queue_id,
        commit_offset: offset,
        bname: Some(&queue.broker_name),
    };
    Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header)
}
