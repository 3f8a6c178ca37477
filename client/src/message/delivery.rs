//! [`Delivery`]: a message that the client has received, with its decompressed body, its position in the queue, and the
//! record of failed attempts to handle it.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::message::compression::{CompressionError, CompressionType};
use minimq_protocol::message::properties::{Properties, name};
use minimq_protocol::message::{MessageView, sys_flag};
use minimq_protocol::name as names;

use crate::message::handler_failure::HandlerFailure;
use crate::message::job::Job;
use crate::settings::Settings;

/// A received message. Cheap to clone: clones share the memory.
#[derive(Clone)]
pub struct Delivery {
    shared: Arc<DeliveryInner>,
    /// How often the message has failed without being sent back to the broker.
    pub(crate) local_retries: i32,
    /// The last error text from those failures.
    local_error: Option<Arc<str>>,
    /// Whether the broker holds back the later messages of its message group until this one is done.
    pub(crate) is_in_order: bool,
    /// Of a polled message. Only the application's clones hold it, so it ends when the application drops them.
    _job: Option<Arc<Job>>,
}

/// The data that the clones of a delivery share. Kept in one allocation, because a consumer clones every message that
/// it hands out.
struct DeliveryInner {
    view: MessageView,
    body: Bytes,
    topic: Arc<str>,
    queue: Arc<MessageQueue>,
    min_offset: i64,
    max_offset: i64,
    failure: HandlerFailure,
    /// `None` if the message was not fetched by a consumer.
    recipient: Option<Arc<Recipient>>,
}

/// The consumer that fetched a message, for the message's OpenTelemetry span.
#[cfg_attr(not(feature = "opentelemetry"), expect(dead_code))]
pub(crate) struct Recipient {
    pub(crate) namespace: String,
    pub(crate) group: String,
}

impl Recipient {
    pub(crate) fn new(settings: &Settings, group: &str) -> Arc<Self> {
        Arc::new(Self {
            namespace: settings.namespace.clone(),
            group: settings.strip_namespace(group).into_owned(),
        })
    }
}

impl Delivery {
    /// `queue` is the message's queue, if the caller knows it. `min_offset` and `max_offset` are that queue's bounds at
    /// the time of the pull, or 0 if they are unknown.
    pub(crate) fn new(
        settings: &Settings,
        view: MessageView,
        queue: Option<&Arc<MessageQueue>>,
        min_offset: i64,
        max_offset: i64,
    ) -> Result<Self, CompressionError> {
        let body = Self::decompressed_body(settings, &view)?;
        Ok(Self::with_body(
            settings, view, body, queue, min_offset, max_offset,
        ))
    }

    pub(crate) fn decompressed_body(
        settings: &Settings,
        view: &MessageView,
    ) -> Result<Bytes, CompressionError> {
        if !sys_flag::message::is_compressed(view.sys_flag()) {
            return Ok(view.body_bytes());
        }
        let kind = CompressionType::of_sys_flag(view.sys_flag())?;
        settings.features.require_compression(kind)?;
        let mut body = view.plain_body(settings.max_plain_body)?.into_owned();
        // The consumer's memory budget counts the length, so release any excess capacity.
        body.shrink_to_fit();
        Ok(body.into())
    }

    pub(crate) fn with_body(
        settings: &Settings,
        view: MessageView,
        body: Bytes,
        queue: Option<&Arc<MessageQueue>>,
        min_offset: i64,
        max_offset: i64,
    ) -> Self {
        let original_topic = view
            .topic()
            .starts_with(names::RETRY_PREFIX)
            .then(|| view.properties().get(name::RETRY_TOPIC))
            .flatten();
        let topic = settings
            .strip_namespace(original_topic.unwrap_or(view.topic()))
            .into();
        let queue = match queue {
            Some(queue) => queue.clone(),
            None => Arc::new(MessageQueue::new(view.topic(), "", view.queue_id())),
        };
        let shared = DeliveryInner {
            view,
            body,
            topic,
            queue,
            min_offset,
            max_offset,
            failure: HandlerFailure::default(),
            recipient: None,
        };
        Self {
            shared: Arc::new(shared),
            local_retries: 0,
            local_error: None,
            is_in_order: false,
            _job: None,
        }
    }

    pub(crate) fn in_order(self, is_in_order: bool) -> Self {
        Self {
            is_in_order,
            ..self
        }
    }

    pub(crate) fn clone_for(&self, job: &Arc<Job>) -> Self {
        Self {
            _job: Some(job.clone()),
            ..self.clone()
        }
    }

    pub(crate) fn for_recipient(mut self, recipient: &Arc<Recipient>) -> Self {
        let shared = Arc::get_mut(&mut self.shared).expect("a new delivery has no clone");
        shared.recipient = Some(recipient.clone());
        self
    }

    #[cfg(feature = "opentelemetry")]
    pub(crate) fn recipient(&self) -> Option<&Recipient> {
        self.shared.recipient.as_deref()
    }

    pub(crate) fn failure(&self) -> &HandlerFailure {
        &self.shared.failure
    }

    /// The topic to which the message was sent, even if it is redelivered through the group's retry topic.
    pub fn topic(&self) -> &str {
        &self.shared.topic
    }

    /// The body, decompressed.
    pub fn body(&self) -> &Bytes {
        &self.shared.body
    }

    /// The unique id that the producer assigned, or the offset id if there is none.
    pub fn id(&self) -> String {
        match self.shared.view.unique_key() {
            Some(key) => key.to_owned(),
            None => self.shared.view.message_id().to_string(),
        }
    }

    /// The offset id, which the broker assigned to this copy.
    pub fn offset_id(&self) -> String {
        self.shared.view.message_id().to_string()
    }

    /// The tag.
    pub fn tag(&self) -> Option<&str> {
        self.shared.view.tags()
    }

    /// The index keys.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.shared
            .view
            .keys()
            .unwrap_or_default()
            .split(' ')
            .filter(|key| !key.is_empty())
    }

    /// The value of a property, which may be a reserved one.
    pub fn property(&self, name: &str) -> Option<&str> {
        self.shared.view.properties().get(name)
    }

    /// All properties.
    pub fn properties(&self) -> Properties<'_> {
        self.shared.view.properties()
    }

    /// The queue from which the message was fetched. For a retry that came through the group's retry topic, this is a
    /// queue of that topic.
    pub fn queue(&self) -> &MessageQueue {
        &self.shared.queue
    }

    /// Position in the queue.
    pub fn queue_offset(&self) -> i64 {
        self.shared.view.queue_offset()
    }

    /// The [message group](crate::Producer::send_in_group), if it has one.
    pub fn message_group(&self) -> Option<&str> {
        self.property(name::SHARDING_KEY)
    }

    /// The [priority](crate::Message::priority), if it has one.
    pub fn priority(&self) -> Option<i32> {
        self.property(name::PRIORITY)
            .and_then(minimq_protocol::message::properties::priority_of)
    }

    /// The number of failed deliveries.
    pub fn attempts(&self) -> i32 {
        self.shared
            .view
            .reconsume_times()
            .saturating_add(self.local_retries)
    }

    /// The failed deliveries that count against the consumer's retry limit.
    pub(crate) fn attempts_used(&self) -> i32 {
        self.shared
            .view
            .attempts_used()
            .saturating_add(self.local_retries)
    }

    /// In a retry or a dead letter: the text of the handler's last error, up to 1 KiB. Apache RocketMQ's brokers do not
    /// store this text. In receive mode, only dead letters have it.
    pub fn last_error(&self) -> Option<&str> {
        (self.local_error.as_deref()).or_else(|| self.property(name::LAST_ERROR))
    }

    pub(crate) fn record_local_failure(&mut self) {
        self.local_retries += 1;
        if let Some(text) = self.shared.failure.text() {
            self.local_error = Some(minimq_protocol::header::error_text(&text).into());
        }
    }

    /// The error text recorded in this process, to attach to a retry or dead letter. If this returns `None`, the
    /// message keeps the error text that it already has.
    pub(crate) fn error_to_report(&self) -> Option<String> {
        let earlier = || self.local_error.as_deref().map(str::to_owned);
        self.shared.failure.text().or_else(earlier)
    }

    /// Records why the handler rejects or retries this message. Not needed if the handler returns an error.
    pub fn explain(&self, why: impl std::fmt::Display) {
        self.shared.failure.set(why);
    }

    /// When the producer created it, ms since 1970.
    pub fn born_ms(&self) -> i64 {
        self.shared.view.born_timestamp()
    }

    /// When the broker stored it, ms since 1970.
    pub fn stored_ms(&self) -> i64 {
        self.shared.view.store_timestamp()
    }

    /// The producer's address.
    pub fn born_host(&self) -> SocketAddr {
        self.shared.view.born_host()
    }

    /// The application's flag.
    pub fn flag(&self) -> i32 {
        self.shared.view.flag()
    }

    /// The first offset of the queue at the time of the pull.
    pub fn queue_min_offset(&self) -> i64 {
        self.shared.min_offset
    }

    /// The offset after the last message of the queue at the time of the pull.
    pub fn queue_max_offset(&self) -> i64 {
        self.shared.max_offset
    }

    /// The record as the broker stored it.
    pub fn record(&self) -> &MessageView {
        &self.shared.view
    }
}

impl std::fmt::Debug for Delivery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Delivery")
            .field("topic", &self.shared.topic)
            .field("id", &self.id())
            .field("queue", &self.shared.queue.to_string())
            .field("queue_offset", &self.queue_offset())
            .field("attempts", &self.attempts())
            .field("body_len", &self.shared.body.len())
            .finish_non_exhaustive()
    }
}
