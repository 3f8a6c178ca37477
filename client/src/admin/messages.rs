//! Admin requests that look up messages, pull them from a queue, or have them delivered again.

use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::body::{
    ConsumeMessageDirectlyResult, MessageQueue, QueryConsumeQueueResponseBody,
};
use minimq_protocol::code::{request, response};
use minimq_protocol::header::{
    ConsumeMessageDirectlyResultRequest, ConsumerSendMsgBackRequest, PullMessageRequest,
    PullMessageResponse, QueryConsumeQueueRequest, QueryMessageRequest,
    ResumeCheckHalfMessageRequest, ViewMessageRequest,
};
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::{MessageView, split_records, sys_flag};
use minimq_protocol::name::TOOLS_CONSUMER_GROUP;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{Command, name};

use super::Admin;
use crate::error::answers::header_of;
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;
use crate::settings::time_limits::FOREVER;

/// How many messages with the same unique id are requested from one broker.
const UNIQUE_KEY_LIMIT: i32 = 32;
const MIN_DELAY_LEVEL: i32 = 1;
/// Stands for a queue's minimum or maximum offset, which only the answer to a pull has.
const UNKNOWN_OFFSET: i64 = 0;

/// The conditions for a search.
#[derive(Debug, Clone, Copy)]
pub struct MessageLookup<'a> {
    /// The topic.
    pub topic: &'a str,
    /// A key of the messages.
    pub key: &'a str,
    /// Maximum number of messages from each broker.
    pub max: i32,
    /// Earliest store time, ms since 1970.
    pub begin_ms: i64,
    /// Latest store time, ms since 1970.
    pub end_ms: i64,
}

impl<'a> MessageLookup<'a> {
    /// Looks for the copies of the message with this unique id, at any time.
    #[must_use]
    pub fn of_id(topic: &'a str, id: &'a str) -> Self {
        Self {
            topic,
            key: id,
            max: UNIQUE_KEY_LIMIT,
            begin_ms: 0,
            end_ms: i64::MAX,
        }
    }
}

/// Selects messages in a pull.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expression<'a> {
    /// A tag expression, such as `a || b`. `*` selects all messages.
    Tags(&'a str),
    /// An SQL92 expression over properties.
    Sql(&'a str),
}

/// The parameters of a pull.
#[derive(Debug, Clone, Copy)]
pub struct PullRequest<'a> {
    /// The queue.
    pub queue: &'a MessageQueue,
    /// The filter expression.
    pub expression: Expression<'a>,
    /// The queue offset to start at.
    pub offset: i64,
    /// Maximum number of messages.
    pub max: i32,
    /// How long the broker may wait for a message.
    pub hold: Duration,
    /// The consumer group to pull as.
    pub group: &'a str,
}

/// How a pull ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum PullStatus {
    /// Messages were found.
    Found,
    /// At the end of the queue.
    NothingNew,
    /// No message in the scanned range matches the filter.
    NothingMatches,
    /// The offset was outside of the queue. Continue at `next_offset`.
    OffsetMoved,
}

/// Answer of a pull.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PulledMessages {
    /// How the pull ended.
    pub status: PullStatus,
    /// The offset for the next pull.
    pub next_offset: i64,
    /// First offset of the queue.
    pub min_offset: i64,
    /// The offset after the last message of the queue.
    pub max_offset: i64,
    /// The messages.
    pub messages: Vec<Delivery>,
}

impl Admin {
    /// Fetches a message by its offset id (33).
    pub async fn message_by_offset_id(&self, id: &str) -> Result<Delivery> {
        let id = parse_offset_id(id)?;
        let addr = self.broker_of_id(id).await;
        self.message_at(&addr, id.physical_offset).await
    }

    /// The message at a commit-log offset of a broker (33).
    pub async fn message_at(&self, addr: &str, offset: i64) -> Result<Delivery> {
        let request =
            Command::request_with(request::VIEW_MESSAGE_BY_ID, &ViewMessageRequest { offset });
        let answer = self.call(addr, request).await?;
        let view =
            MessageView::parse(answer.body).map_err(|error| Error::bad_answer(addr, error))?;
        Delivery::new(
            &self.core.settings,
            view,
            None,
            UNKNOWN_OFFSET,
            UNKNOWN_OFFSET,
        )
        .map_err(|error| Error::bad_answer(addr, error))
    }

    /// The message with this id, which is tried first as an offset id and then as a unique id.
    pub async fn message(&self, topic: &str, id: &str) -> Result<Delivery> {
        if let Ok(found) = self.message_by_offset_id(id).await {
            return Ok(found);
        }
        self.message_by_unique_id(topic, id)
            .await?
            .ok_or_else(|| Error::Refused {
                addr: "the cluster".to_owned(),
                code: response::NO_MESSAGE,
                remark: format!("query message by id {id} finished, but no message."),
                kind: None,
            })
    }

    /// Messages with a key (12) from all brokers of the topic, sorted by store time.
    pub async fn messages_by_key(&self, lookup: MessageLookup<'_>) -> Result<Vec<Delivery>> {
        let is_unique_id = false;
        self.query(lookup, is_unique_id).await
    }

    /// The message with this unique id (12). Of several copies, it returns the one that was stored first.
    pub async fn message_by_unique_id(&self, topic: &str, id: &str) -> Result<Option<Delivery>> {
        let copies = self.copies_by_unique_id(topic, id).await?;
        Ok(copies.into_iter().next())
    }

    /// All copies of the message with this unique id.
    pub async fn copies_by_unique_id(&self, topic: &str, id: &str) -> Result<Vec<Delivery>> {
        let is_unique_id = true;
        self.query(MessageLookup::of_id(topic, id), is_unique_id)
            .await
    }

    /// Queries one broker for the messages with a key (12). With `is_unique_id`, the key is a unique id.
    pub async fn query_at(
        &self,
        addr: &str,
        lookup: MessageLookup<'_>,
        is_unique_id: bool,
    ) -> Result<Vec<Delivery>> {
        let header = QueryMessageRequest {
            topic: lookup.topic,
            key: lookup.key,
            max_num: lookup.max,
            begin_timestamp: lookup.begin_ms,
            end_timestamp: lookup.end_ms,
            unique_key_query: Some(is_unique_id),
        };
        let request = Command::request_with(request::QUERY_MESSAGE, &header);
        let mut found = match self.call_long(addr, request).await {
            Err(error) if error.code() == Some(response::QUERY_NOT_FOUND) => Vec::new(),
            answer => self.decode_deliveries(answer?, None, UNKNOWN_OFFSET, UNKNOWN_OFFSET)?,
        };
        // Remove hash collisions: the broker's index compares only the hashes of keys.
        if is_unique_id {
            found.retain(|message| message.id() == lookup.key);
        } else {
            found.retain(|message| {
                message.record().topic() == lookup.topic
                    && message.keys().any(|key| key == lookup.key)
            });
        }
        Ok(found)
    }

    async fn query(&self, lookup: MessageLookup<'_>, is_unique_id: bool) -> Result<Vec<Delivery>> {
        let brokers = self.brokers_of(lookup.topic).await?;
        let requests = brokers
            .iter()
            .map(|(_, addr)| self.query_at(addr, lookup, is_unique_id));
        let mut all = Vec::new();
        let mut last_error = None;
        for answer in join_all(requests).await {
            match answer {
                Ok(found) => all.extend(found),
                Err(error) => last_error = Some(error),
            }
        }
        // Fail only if nothing was found: one unreachable broker must not hide the results of the others.
        if let (true, Some(error)) = (all.is_empty(), last_error) {
            return Err(error);
        }
        all.sort_by_key(|message| (message.stored_ms(), message.queue_offset()));
        Ok(all)
    }

    /// Skips unreadable records. Fails only if a body is compressed in a format whose Cargo feature this build lacks.
    /// `queue`, `min_offset` and `max_offset` are known only for a pull.
    fn decode_deliveries(
        &self,
        answer: Command,
        queue: Option<&MessageQueue>,
        min_offset: i64,
        max_offset: i64,
    ) -> Result<Vec<Delivery>> {
        let queue = queue.map(|queue| std::sync::Arc::new(queue.clone()));
        let deliveries = split_records(answer.body).filter_map(|record| match record {
            Ok(view) => match Delivery::new(
                &self.core.settings,
                view,
                queue.as_ref(),
                min_offset,
                max_offset,
            ) {
                Err(error) if error.is_missing_feature() => {
                    Some(Err(Error::invalid("compression", error.to_string())))
                }
                decoded => decoded.ok().map(Ok),
            },
            Err(error) => {
                tracing::warn!(%error, "a record that cannot be read is left out");
                None
            }
        });
        deliveries.collect()
    }

    /// Pulls from a queue (11) without waiting, as the consumer group of the admin tools. `tags` is a tag expression.
    pub async fn pull(
        &self,
        queue: &MessageQueue,
        tags: &str,
        offset: i64,
        max: i32,
    ) -> Result<PulledMessages> {
        self.pull_as(PullRequest {
            queue,
            expression: Expression::Tags(tags),
            offset,
            max,
            hold: Duration::ZERO,
            group: TOOLS_CONSUMER_GROUP,
        })
        .await
    }

    /// Pulls from a queue (11). Nothing is committed. Repeats the pull for as long as a quota throttles it.
    pub async fn pull_as(&self, pull: PullRequest<'_>) -> Result<PulledMessages> {
        let queue = pull.queue;
        let addr = self.core.master_or_slave(queue).await?;
        let (kind, text) = match pull.expression {
            Expression::Tags(tags) => ("TAG", tags),
            Expression::Sql(text) => ("SQL92", text),
        };
        let hold_ms = i64::try_from(pull.hold.min(FOREVER).as_millis()).unwrap_or(i64::MAX);
        let (commit_offset, class_filter, lite_pull) = (false, false, false);
        let (suspend, has_subscription) = (hold_ms > 0, true);
        let request_header = PullMessageRequest {
            consumer_group: pull.group,
            topic: &queue.topic,
            queue_id: queue.queue_id,
            queue_offset: pull.offset,
            max_msg_nums: pull.max,
            sys_flag: sys_flag::pull::build(
                commit_offset,
                suspend,
                has_subscription,
                class_filter,
                lite_pull,
            ),
            commit_offset: 0,
            suspend_timeout_millis: hold_ms,
            subscription: Some(text),
            sub_version: 0,
            expression_type: Some(kind),
            max_msg_bytes: None,
            bname: Some(&queue.broker_name),
        };
        let timeout = self.timeout * 2 + pull.hold.min(FOREVER);
        let answer = loop {
            let request = Command::request_with(request::PULL_MESSAGE, &request_header);
            let answer = self.core.remoting.call(&addr, request, timeout).await;
            if answer.is_err() {
                self.core.refresh_route_after_error(&queue.topic).await;
            }
            let answer = answer?;
            // Repeat a pull that a quota has throttled: its empty answer would make the caller conclude that there are
            // no messages.
            if RefusalKind::of(&answer) != Some(RefusalKind::Quota) {
                break answer;
            }
        };
        let status = match answer.code {
            response::SUCCESS => PullStatus::Found,
            response::PULL_NOT_FOUND => PullStatus::NothingNew,
            response::PULL_RETRY_IMMEDIATELY => PullStatus::NothingMatches,
            response::PULL_OFFSET_MOVED => PullStatus::OffsetMoved,
            _ => return Err(Error::refused(&addr, &answer)),
        };
        let offsets: PullMessageResponse = header_of(&addr, &answer)?;
        let mut messages = match status {
            PullStatus::Found => {
                self.decode_deliveries(answer, Some(queue), offsets.min_offset, offsets.max_offset)?
            }
            _ => Vec::new(),
        };
        if let Expression::Tags(tags) = pull.expression {
            // Brokers only compare hashes of tags, so check the tags themselves.
            let expression =
                minimq_protocol::filter::subscription::TagExpression::parse(Some(tags))
                    .map_err(|error| Error::invalid("tag expression", error.to_string()))?;
            messages.retain(|message| expression.matches(message.tag()));
        }
        Ok(PulledMessages {
            status,
            next_offset: offsets.next_begin_offset,
            min_offset: offsets.min_offset,
            max_offset: offsets.max_offset,
            messages,
        })
    }

    /// Makes a running consumer consume a message (309). The broker that stores the message forwards it to the
    /// consumer.
    pub async fn consume_directly(
        &self,
        group: &str,
        client_id: &str,
        topic: &str,
        id: &str,
    ) -> Result<ConsumeMessageDirectlyResult> {
        let message = self.message(topic, id).await?;
        let addr = self.broker_of_id(message.record().message_id()).await;
        let offset_id = message.offset_id();
        let header = ConsumeMessageDirectlyResultRequest {
            consumer_group: group,
            client_id: (!client_id.is_empty()).then_some(client_id),
            msg_id: Some(&offset_id),
            broker_name: None,
        };
        let request = Command::request_with(request::CONSUME_MESSAGE_DIRECTLY, &header);
        self.fetch_with_long_timeout(&addr, request, ConsumeMessageDirectlyResult::from_json)
            .await
    }

    /// Delivers a message to a group once more (36), for example one of its dead letters. If the group fails to consume
    /// it, the message becomes a dead letter again.
    pub async fn deliver_again(&self, group: &str, message: &Delivery) -> Result<()> {
        let addr = self.broker_of_id(message.record().message_id()).await;
        let id = message.id();
        let header = ConsumerSendMsgBackRequest {
            offset: message.record().physical_offset(),
            group,
            delay_level: MIN_DELAY_LEVEL,
            origin_msg_id: Some(&id),
            origin_topic: Some(message.topic()),
            unit_mode: false,
            // Lift the retry limit. Otherwise the broker would turn a dead letter straight back into a dead letter.
            max_reconsume_times: Some(i32::MAX),
            bname: None,
        };
        let request = Command::request_with(request::CONSUMER_SEND_MSG_BACK, &header);
        self.call(&addr, request).await.map(drop)
    }

    /// Reads `count` entries of a consume queue at a broker, from `index` on (321). `queue` is the topic and the queue
    /// id. If `group` is given, its filter is tested on the entries.
    pub async fn consume_queue(
        &self,
        addr: &str,
        queue: (&str, i32),
        index: i64,
        count: i32,
        group: Option<&str>,
    ) -> Result<QueryConsumeQueueResponseBody> {
        let header = QueryConsumeQueueRequest {
            topic: Some(queue.0),
            queue_id: queue.1,
            index,
            count,
            consumer_group: group,
        };
        let request = Command::request_with(request::QUERY_CONSUME_QUEUE, &header);
        self.fetch(addr, request, QueryConsumeQueueResponseBody::from_json)
            .await
    }

    /// Makes the broker ask the producer about a half message again, after the broker has given up because of too many
    /// checks (323). `id` identifies the message's copy in `TRANS_CHECK_MAX_TIME_TOPIC`.
    pub async fn resume_half_check(&self, id: &str) -> Result<()> {
        let message = self.message(name::TRANS_CHECK_MAX_TIME_TOPIC, id).await?;
        let addr = self.broker_of_id(message.record().message_id()).await;
        let offset_id = message.offset_id();
        let header = ResumeCheckHalfMessageRequest {
            msg_id: Some(&offset_id),
        };
        self.call(
            &addr,
            Command::request_with(request::RESUME_CHECK_HALF_MESSAGE, &header),
        )
        .await
        .map(drop)
    }
}

fn parse_offset_id(id: &str) -> Result<OffsetId> {
    id.parse().map_err(|_| {
        Error::invalid(
            "message id",
            format!("{id} is not an id that a broker assigned"),
        )
    })
}
