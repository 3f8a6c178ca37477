//! [`DeliveryBuilder`]: makes a [`Delivery`] without a cluster, for the tests of an application.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};

use jiff::tz::TimeZone;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::header::with_error;
use minimq_protocol::message::crc::body_crc;
use minimq_protocol::message::properties::{PropertiesBuf, name};
use minimq_protocol::message::unique_key::UniqueKeyGenerator;
use minimq_protocol::message::{MessageView, RecordFields};

use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::delivery::Delivery;
use crate::settings::Settings;
use crate::system::clock::now_ms;
use crate::system::random;

const BROKER_NAME: &str = "broker-a";
const HOST: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// All builders share this generator, so that ids are unique and a deduplicating handler can be tested.
static IDS: LazyLock<UniqueKeyGenerator> = LazyLock::new(|| {
    let salt = random::bits() as u32;
    UniqueKeyGenerator::new(HOST.ip(), std::process::id(), salt, TimeZone::UTC)
});

impl Delivery {
    /// Makes the delivery of a message without a cluster or a runtime, so that a test can call a handler with it.
    ///
    /// ```
    /// use minimq_client::{Delivery, Message};
    ///
    /// fn needs_an_operator(order: &Delivery) -> bool {
    ///     order.attempts() >= 3 && order.tag() == Some("paid")
    /// }
    ///
    /// let order = Message::new("orders", "17").tag("paid");
    /// let retry = Delivery::builder(order).attempts(3).last_error("no database").build()?;
    /// assert!(needs_an_operator(&retry));
    /// # Ok::<(), minimq_client::Error>(())
    /// ```
    pub fn builder(message: Message) -> DeliveryBuilder {
        let now = now_ms();
        DeliveryBuilder {
            id: IDS.next(now),
            queue: MessageQueue::new(message.topic(), BROKER_NAME, 0),
            queue_offset: 0,
            queue_min_offset: 0,
            queue_max_offset: None,
            attempts: 0,
            last_error: None,
            born_ms: now,
            born_host: HOST,
            stored_ms: now,
            message,
        }
    }
}

/// Sets the metadata that producers and brokers would add to a [`Message`] on its way to a handler. See
/// [`Delivery::builder`].
///
/// A clone keeps the id, so it can stand for another delivery of the same message.
#[derive(Debug, Clone)]
#[must_use = "call `build` to get the delivery"]
pub struct DeliveryBuilder {
    message: Message,
    id: String,
    queue: MessageQueue,
    queue_offset: i64,
    queue_min_offset: i64,
    queue_max_offset: Option<i64>,
    attempts: i32,
    last_error: Option<String>,
    born_ms: i64,
    born_host: SocketAddr,
    stored_ms: i64,
}

impl DeliveryBuilder {
    /// Sets [`Delivery::id`]. Default: a new unique id.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = id.into();
        self
    }

    /// Sets [`Delivery::attempts`], the number of failed deliveries. Default: 0.
    pub fn attempts(mut self, attempts: i32) -> Self {
        self.attempts = attempts;
        self
    }

    /// Sets [`Delivery::last_error`]. As in a real retry, the text is cut to 1 KiB, and control characters become
    /// spaces.
    pub fn last_error(mut self, text: impl Into<String>) -> Self {
        self.last_error = Some(text.into());
        self
    }

    /// Sets [`Delivery::message_group`].
    pub fn message_group(mut self, group: impl Into<String>) -> Self {
        self.message = self.message.property(name::SHARDING_KEY, group);
        self
    }

    /// Sets [`Delivery::queue`]. Default: queue 0 of the message's topic on `broker-a`.
    pub fn queue(mut self, queue: MessageQueue) -> Self {
        self.queue = queue;
        self
    }

    /// Sets [`Delivery::queue_offset`]. Default: 0.
    pub fn queue_offset(mut self, offset: i64) -> Self {
        self.queue_offset = offset;
        self
    }

    /// Sets [`Delivery::queue_min_offset`]. Default: 0.
    pub fn queue_min_offset(mut self, offset: i64) -> Self {
        self.queue_min_offset = offset;
        self
    }

    /// Sets [`Delivery::queue_max_offset`]. Default: the offset after this message.
    pub fn queue_max_offset(mut self, offset: i64) -> Self {
        self.queue_max_offset = Some(offset);
        self
    }

    /// Sets [`Delivery::born_ms`]. Default: now.
    pub fn born_ms(mut self, ms: i64) -> Self {
        self.born_ms = ms;
        self
    }

    /// Sets [`Delivery::born_host`]. Default: `127.0.0.1:0`.
    pub fn born_host(mut self, host: SocketAddr) -> Self {
        self.born_host = host;
        self
    }

    /// Sets [`Delivery::stored_ms`]. Default: now.
    pub fn stored_ms(mut self, ms: i64) -> Self {
        self.stored_ms = ms;
        self
    }

    /// Makes the delivery. Fails if the message is not valid, for example if its body is empty or a property has a
    /// reserved name.
    pub fn build(self) -> Result<Delivery> {
        // The limit on bodies is a setting of producers, and there is no producer here.
        self.message.check(usize::MAX)?;
        let next_offset = self.queue_offset.saturating_add(1);
        Delivery::new(
            &Settings::default(),
            self.record()?,
            Some(&Arc::new(self.queue.clone())),
            self.queue_min_offset,
            self.queue_max_offset.unwrap_or(next_offset),
        )
        .map_err(|error| self.invalid(error))
    }

    fn record(&self) -> Result<MessageView> {
        let properties = self.properties()?;
        let fields = RecordFields {
            topic: self.message.topic(),
            queue_id: self.queue.queue_id,
            flag: self.message.flag,
            queue_offset: self.queue_offset,
            // A message's offset id is derived from this field, so it must differ between the messages of a queue.
            physical_offset: self.queue_offset,
            sys_flag: 0,
            born_timestamp: self.born_ms,
            born_host: self.born_host,
            store_timestamp: self.stored_ms,
            store_host: HOST,
            reconsume_times: self.attempts,
            prepared_transaction_offset: 0,
            body_crc: body_crc(self.message.body()),
            body: self.message.body(),
            properties: properties.as_str().as_bytes(),
            appended_properties: &[],
        };
        let raw = fields.encode().map_err(|error| self.invalid(error))?;
        MessageView::parse(raw).map_err(|error| self.invalid(error))
    }

    fn properties(&self) -> Result<PropertiesBuf> {
        if self.id.is_empty() || self.id.contains(char::is_control) {
            return Err(self.invalid("the id is empty, or has control characters"));
        }
        let properties = self.message.properties(&self.id)?;
        Ok(match &self.last_error {
            Some(text) => with_error(properties, text),
            None => properties,
        })
    }

    fn invalid(&self, reason: impl std::fmt::Display) -> Error {
        Error::Message {
            topic: self.message.topic().to_owned(),
            reason: reason.to_string(),
        }
    }
}
