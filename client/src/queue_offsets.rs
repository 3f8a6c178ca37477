//! Offsets of queues and groups at brokers, for consumers and administration.

use std::time::Duration;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    GetMaxOffsetRequest, GetMaxOffsetResponse, GetMinOffsetRequest, GetMinOffsetResponse,
    QueryConsumerOffsetRequest, QueryConsumerOffsetResponse, SearchOffsetRequest,
    SearchOffsetResponse, UpdateConsumerOffsetRequest,
};
use minimq_protocol::{Command, Header};

use crate::core::Core;
use crate::error::{Error, Result};

/// Which broker answers a question about a queue.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    /// For the position of a consumer: a slave may be far behind.
    Master,
    /// A slave, while there is no master.
    Any,
}

impl Core {
    /// Sends a request to a broker of a queue. Returns its address and the answer.
    async fn ask_about<'a>(
        &self,
        source: Source,
        queue: &MessageQueue,
        code: i32,
        header: &impl Header<'a>,
        timeout: Duration,
    ) -> Result<(String, Command)> {
        let addr = match source {
            Source::Master => self.master(&queue.topic, &queue.broker_name).await?,
            Source::Any => {
                self.master_or_slave(&queue.topic, &queue.broker_name)
                    .await?
            }
        };
        let request = Command::request_with(code, header);
        let answer = self.call(&addr, request, timeout).await?;
        Ok((addr, answer))
    }

    /// The offset after the last message of a queue (30).
    pub(crate) async fn max_offset(
        &self,
        source: Source,
        queue: &MessageQueue,
        timeout: Duration,
    ) -> Result<i64> {
        let header = GetMaxOffsetRequest {
            topic: &queue.topic,
            queue_id: queue.queue_id,
            bname: Some(&queue.broker_name),
        };
        let (addr, answer) = self
            .ask_about(source, queue, request::GET_MAX_OFFSET, &header, timeout)
            .await?;
        Ok(read::<GetMaxOffsetResponse>(&addr, &answer)?.offset)
    }

    /// The first offset of a queue (31).
    pub(crate) async fn min_offset(
        &self,
        source: Source,
        queue: &MessageQueue,
        timeout: Duration,
    ) -> Result<i64> {
        let header = GetMinOffsetRequest {
            topic: &queue.topic,
            queue_id: queue.queue_id,
            bname: Some(&queue.broker_name),
        };
        let (addr, answer) = self
            .ask_about(source, queue, request::GET_MIN_OFFSET, &header, timeout)
            .await?;
        Ok(read::<GetMinOffsetResponse>(&addr, &answer)?.offset)
    }

    /// Offset of the message nearest to a time, ms since 1970 (29). With the boundary `LOWER`, that of the first one from that time on.
    pub(crate) async fn offset_at(
        &self,
        source: Source,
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
        let (addr, answer) = self
            .ask_about(
                source,
                queue,
                request::SEARCH_OFFSET_BY_TIMESTAMP,
                &header,
                timeout,
            )
            .await?;
        Ok(read::<SearchOffsetResponse>(&addr, &answer)?.offset)
    }

    /// Offset of the first message stored at or after a time, or else the end of the queue. RocketMQ 4.x names the nearest message.
    pub(crate) async fn first_offset_since(
        &self,
        queue: &MessageQueue,
        timestamp: i64,
        timeout: Duration,
    ) -> Result<i64> {
        self.offset_at(Source::Master, queue, timestamp, Some("LOWER"), timeout)
            .await
    }

    /// Whether a group has committed an offset in a queue. [`Self::stored_offset`] may also return one that the broker proposes.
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
        match self
            .ask_about(
                Source::Any,
                queue,
                request::QUERY_CONSUMER_OFFSET,
                &header,
                timeout,
            )
            .await
        {
            Ok(_) => Ok(true),
            Err(error) if error.code() == Some(response::QUERY_NOT_FOUND) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Offset of a group in a queue at the broker `addr` (14). `None` only if there certainly is none.
    pub(crate) async fn stored_offset(
        &self,
        addr: &str,
        group: &str,
        queue: &MessageQueue,
        timeout: Duration,
    ) -> Result<Option<i64>> {
        let header = QueryConsumerOffsetRequest {
            consumer_group: group,
            topic: &queue.topic,
            queue_id: queue.queue_id,
            set_zero_if_not_found: None,
            bname: Some(&queue.broker_name),
        };
        let request = Command::request_with(request::QUERY_CONSUMER_OFFSET, &header);
        match self.call(addr, request, timeout).await {
            Ok(answer) => Ok(Some(
                read::<QueryConsumerOffsetResponse>(addr, &answer)?.offset,
            )),
            // Other errors must not be treated like a new group, because then messages would be skipped.
            Err(Error::Refused {
                code: response::QUERY_NOT_FOUND,
                ..
            }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// The request that stores a group's offset in a queue (15).
pub(crate) fn store_offset(group: &str, queue: &MessageQueue, offset: i64) -> Command {
    let header = UpdateConsumerOffsetRequest {
        consumer_group: group,
        topic: &queue.topic,
        queue_id: queue.queue_id,
        commit_offset: offset,
        bname: Some(&queue.broker_name),
    };
    Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header)
}

fn read<'a, H: Header<'a>>(addr: &str, answer: &'a Command) -> Result<H> {
    answer
        .header()
        .map_err(|error| Error::bad_answer(addr, error))
}
