//! [`Message`]: what a producer sends. The modules have its later forms, and the filters that select messages.

pub(crate) mod delivery;
pub(crate) mod delivery_builder;
pub(crate) mod filter;
mod handler_failure;
pub(crate) mod job;
#[cfg(feature = "json")]
mod json;
pub(crate) mod outgoing;
pub(crate) mod transaction_state;

use std::borrow::Cow;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use minimq_protocol::message::dedup::DEDUP_ID;
use minimq_protocol::message::properties::{
    MAX_PROPERTIES_LEN, PropertiesBuf, check_user_property, name, priority_of,
};
use minimq_protocol::message::timer::WISHES;
use minimq_protocol::name as names;

use crate::error::{Error, Result};
use crate::system::clock::ms_text;

/// A message to send.
///
/// ```
/// use minimq_client::Message;
/// let message = Message::new("orders", "hello").tag("new").key("order-17").property("price", "12");
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[must_use = "a message does nothing until a producer sends it"]
pub struct Message {
    pub(crate) topic: String,
    pub(crate) body: Bytes,
    pub(crate) flag: i32,
    tag: Option<String>,
    keys: String,
    /// A key that contains a space, the separator of keys. It is kept so that the send can name it in its error.
    key_with_space: Option<Box<str>>,
    pub(crate) delay_level: i32,
    /// Whether the producer has already added the properties that come from its hooks and its namespace.
    pub(crate) has_producer_properties: bool,
    user_properties: Vec<(String, String)>,
    /// Properties with reserved names. Only this library sets them.
    pub(crate) reserved_properties: Vec<(&'static str, String)>,
}

impl Message {
    /// A message to `topic`. The body must not be empty.
    ///
    /// ```
    /// # use minimq_client::Message;
    /// let text = Message::new("orders", "hello");
    /// let binary = Message::new("readings", vec![0x01, 0xff]);
    /// ```
    pub fn new(topic: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self {
            topic: topic.into(),
            body: body.into(),
            ..Self::default()
        }
    }

    /// Sets the tag.
    ///
    /// ```
    /// # use minimq_client::Message;
    /// let message = Message::new("orders", "17").tag("paid"); // matches Filter::tags("new || paid")
    /// ```
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tag = Some(tag.into());
        self
    }

    /// Adds a key that can be used to find the message. Keys are separated by spaces, so a key with a space is refused
    /// when the message is sent.
    ///
    /// ```
    /// # use minimq_client::Message;
    /// let message = Message::new("orders", "paid").key("order-17").key("customer-4");
    /// ```
    pub fn key(mut self, key: impl AsRef<str>) -> Self {
        let key = key.as_ref();
        if key.contains(' ') {
            self.key_with_space = Some(key.into());
        }
        if !self.keys.is_empty() {
            self.keys.push(' ');
        }
        self.keys.push_str(key);
        self
    }

    /// Adds a property of the application. Reserved names are refused when the message is sent.
    ///
    /// ```
    /// # use minimq_client::Message;
    /// let message = Message::new("orders", "17").property("price", "12"); // matches Filter::sql("price > 10")
    /// ```
    pub fn property(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        let name = name.into();
        self.user_properties
            .retain(|(existing, _)| *existing != name);
        self.user_properties.push((name, value.into()));
        self
    }

    /// Delays the delivery. By default, levels 1 to 18 are 1 s, 5 s, 10 s, 30 s, each minute from 1 to 10, 20 min, 30
    /// min, 1 h and 2 h. Level 0 means no delay. The broker's setting `messageDelayLevel` can add higher levels. A
    /// level that the broker does not have is refused.
    pub fn delay_level(mut self, level: i32) -> Self {
        self.delay_level = level;
        self
    }

    /// Delivers the message `delay` after the broker has received it. Until then it can be
    /// [recalled](crate::Producer::recall). Brokers allow up to a year by default. The send fails if the broker does
    /// not support timed messages.
    ///
    /// ```
    /// # use minimq_client::Message;
    /// # use std::time::Duration;
    /// let reminder = Message::new("reminders", "order-17").deliver_after(Duration::from_secs(15 * 60));
    /// ```
    pub fn deliver_after(self, delay: Duration) -> Self {
        self.with_timer(name::TIMER_DELAY_MS, delay)
    }

    /// As [`deliver_after`](Self::deliver_after), at a time by the broker's clock. A time in the past means now.
    pub fn deliver_at(self, time: SystemTime) -> Self {
        self.with_timer(
            name::TIMER_DELIVER_MS,
            time.duration_since(UNIX_EPOCH).unwrap_or_default(),
        )
    }

    /// Replaces any earlier delivery time. `WISHES` lists the properties that request a delivery time.
    fn with_timer(mut self, property: &'static str, time: Duration) -> Self {
        self.reserved_properties
            .retain(|(existing, _)| !WISHES.contains(existing));
        self.set_reserved(property, ms_text(time));
        self
    }

    pub(crate) fn is_timed(&self) -> bool {
        self.reserved_properties
            .iter()
            .any(|(name, _)| WISHES.contains(name))
    }

    fn has_user_timer_property(&self) -> bool {
        self.user_properties
            .iter()
            .any(|(name, _)| WISHES.contains(&name.as_str()))
    }

    /// Sets the priority. Priority `n` sends the message to queue `n`, or to the topic's last queue if there is no such
    /// queue. On a topic with `message.type=PRIORITY`, consumers in receive mode get higher priorities first.
    ///
    /// The send is refused if the message is also delayed, in a message group, in a transaction or in an explicit
    /// batch.
    pub fn priority(self, priority: u16) -> Self {
        self.property(name::PRIORITY, priority.to_string())
    }

    pub(crate) fn has_priority(&self) -> bool {
        self.user_properties
            .iter()
            .any(|(name, value)| name == name::PRIORITY && priority_of(value).is_some())
    }

    pub(crate) fn message_group(&self) -> Option<&str> {
        let mut properties = self.user_properties.iter();
        let (_, group) = properties.find(|(name, _)| name == name::SHARDING_KEY)?;
        (!group.is_empty()).then_some(group)
    }

    fn conflicts_with_priority(&self) -> bool {
        self.is_delayed()
            || self.reserved_property(name::TRAN_MSG).is_some()
            || self
                .user_properties
                .iter()
                .any(|(name, _)| name == name::SHARDING_KEY)
    }

    /// Gives the message an id of the application's choice, such as an order number. Within two minutes, or the
    /// topic's `dedup.window`, a topic stores only the first message with this id, whatever the bodies and the producers
    /// are. The receipts of the later messages [say so](crate::SendReceipt::is_duplicate).
    ///
    /// ```
    /// # use minimq_client::Message;
    /// let payment = Message::new("payments", "12.50").dedup_id("order-17");
    /// ```
    pub fn dedup_id(self, id: impl Into<String>) -> Self {
        self.property(DEDUP_ID, id)
    }

    pub(crate) fn get_dedup_id(&self) -> Option<&str> {
        let found = self
            .user_properties
            .iter()
            .find(|(name, _)| name == DEDUP_ID);
        found.map(|(_, id)| id.as_str())
    }

    /// Sets a number whose meaning is up to the application.
    pub fn flag(mut self, flag: i32) -> Self {
        self.flag = flag;
        self
    }

    /// The topic.
    #[must_use]
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// The body.
    #[must_use]
    pub fn body(&self) -> &Bytes {
        &self.body
    }

    pub(crate) fn add_unless_set(&mut self, (name, value): (String, String)) {
        if self
            .user_properties
            .iter()
            .all(|(existing, _)| *existing != name)
        {
            self.user_properties.push((name, value));
        }
    }

    pub(crate) fn is_delayed(&self) -> bool {
        self.delay_level > 0 || self.is_timed() || self.has_user_timer_property()
    }

    pub(crate) fn may_be_batched(&self) -> bool {
        !self.is_delayed() && !self.has_priority() && !self.topic.starts_with(names::RETRY_PREFIX)
    }

    pub(crate) fn without_delay(mut self) -> Self {
        self.delay_level = 0;
        self
    }

    pub(crate) fn set_reserved(&mut self, name: &'static str, value: impl Into<String>) {
        self.reserved_properties
            .retain(|(existing, _)| *existing != name);
        self.reserved_properties.push((name, value.into()));
    }

    pub(crate) fn has_reserved(&self) -> bool {
        !self.reserved_properties.is_empty()
    }

    pub(crate) fn reserved_property(&self, name: &str) -> Option<&str> {
        let found = self
            .reserved_properties
            .iter()
            .find(|(existing, _)| *existing == name);
        found.map(|(_, value)| value.as_str())
    }

    pub(crate) fn check(&self, max_size: usize) -> Result<()> {
        names::check_topic(&self.topic)?;
        self.check_content(max_size)
    }

    pub(crate) fn check_content(&self, max_size: usize) -> Result<()> {
        let refuse = |reason: Cow<'static, str>| {
            Err(Error::Message {
                topic: self.topic.clone(),
                reason: reason.into_owned(),
            })
        };
        if self.body.is_empty() {
            return refuse("the body is empty".into());
        }
        if self.is_timed() && (self.delay_level > 0 || self.has_user_timer_property()) {
            return refuse(
                "it has a time, and also a delay level or a timer's property: choose one".into(),
            );
        }
        if self.has_priority() && self.conflicts_with_priority() {
            return refuse(
                "it has a priority, and also a delay, a message group or a transaction: choose one"
                    .into(),
            );
        }
        if self.body.len() > max_size {
            return refuse(
                format!(
                    "the body has {} bytes, at most {max_size} are allowed",
                    self.body.len()
                )
                .into(),
            );
        }
        for (name, value) in &self.user_properties {
            if let Err(error) = check_user_property(name, value) {
                return refuse(error.to_string().into());
            }
        }
        if let Some(key) = &self.key_with_space {
            return refuse(
                format!("the key \"{key}\" contains a space, which separates keys: replace the space, or add each key \
                         by itself")
                    .into(),
            );
        }
        // U+0001 and U+0002 are the separators of the encoded properties.
        let tag = self.tag.as_deref().unwrap_or_default();
        if [tag, &self.keys]
            .iter()
            .any(|text| text.contains(['\u{1}', '\u{2}']))
        {
            return refuse("tag and keys must not contain the characters 1 and 2".into());
        }
        Ok(())
    }

    /// Visits all properties except `UNIQ_KEY`, which holds the unique id.
    fn each_property(&self, mut visit: impl FnMut(&str, &str)) {
        for (name, value) in &self.user_properties {
            visit(name, value);
        }
        if let Some(tag) = self.tag.as_deref().filter(|tag| !tag.is_empty()) {
            visit(name::TAGS, tag);
        }
        if !self.keys.is_empty() {
            visit(name::KEYS, &self.keys);
        }
        if self.delay_level > 0 {
            visit(name::DELAY, &self.delay_level.to_string());
        }
        for (name, value) in &self.reserved_properties {
            visit(name, value);
        }
        visit(name::WAIT, "true");
    }

    /// The length that the encoded properties would have with an empty unique id.
    pub(crate) fn properties_len(&self) -> usize {
        // Each property has two separator bytes.
        let mut len = name::UNIQ_KEY.len() + 2;
        self.each_property(|name, value| len += name.len() + value.len() + 2);
        len
    }

    /// Fails if the encoded properties are too long for a broker to store.
    pub(crate) fn properties(&self, unique_key: &str) -> Result<PropertiesBuf> {
        let mut text = PropertiesBuf::new();
        self.put_properties(&mut text, unique_key)?;
        Ok(text)
    }

    pub(crate) fn put_properties(&self, text: &mut PropertiesBuf, unique_key: &str) -> Result<()> {
        self.each_property(|name, value| {
            text.push(name, value);
        });
        text.push(name::UNIQ_KEY, unique_key);
        let len = text.as_str().len();
        if len > MAX_PROPERTIES_LEN {
            return Err(Error::Message {
                topic: self.topic.clone(),
                reason: format!(
                    "its properties have {len} bytes, at most {MAX_PROPERTIES_LEN} are allowed"
                ),
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_messages_are_refused_before_they_are_sent() {
        let max_size = 10;
        let refused = |message: Message| message.check(max_size).is_err();
        assert!(refused(Message::new("t", "")));
        assert!(refused(Message::new("t", vec![0; max_size + 1])));
        assert!(refused(Message::new("", "x")));
        assert!(refused(Message::new("a b", "x")));
        assert!(refused(Message::new("t", "x").property("TAGS", "x")));
        assert!(refused(Message::new("t", "x").property("a", "\u{1}")));
        assert!(refused(Message::new("t", "x").tag("\u{2}")));
        let with_space = Message::new("t", "x").key("a").key("order 17").key("b");
        let error = with_space.check(max_size).unwrap_err().to_string();
        assert!(error.contains("\"order 17\" contains a space"), "{error}");
        assert!(!refused(
            Message::new("t", "x").tag("a").key("k").property("a", "b")
        ));
    }

    #[test]
    fn properties_hold_everything_once() {
        let message = Message::new("t", "x")
            .tag("a")
            .key("k1")
            .key("k2")
            .property("p", "1")
            .property("p", "2")
            .delay_level(3);
        let encoded = message.properties("ID").unwrap();
        let properties = encoded.properties();
        assert_eq!(properties.get("KEYS"), Some("k1 k2"));
        assert_eq!(
            properties.iter().filter(|(name, _)| *name == "p").count(),
            1
        );
        assert_eq!(properties.get("p"), Some("2"));
        assert_eq!(properties.get("DELAY"), Some("3"));
        assert_eq!(
            (properties.get("WAIT"), properties.get("UNIQ_KEY")),
            (Some("true"), Some("ID"))
        );
        // The longest possible text is accepted, one more byte is not.
        let with_value_len = |length| Message::new("t", "x").property("p", "v".repeat(length));
        let overhead = with_value_len(1).properties("ID").unwrap().as_str().len() - 1;
        let longest = with_value_len(MAX_PROPERTIES_LEN - overhead);
        assert_eq!(longest.properties("ID").unwrap().as_str().len(), 32_767);
        let longer = with_value_len(MAX_PROPERTIES_LEN - overhead + 1);
        assert!(longer.properties("ID").is_err());
    }
}
