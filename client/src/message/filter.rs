//! Filters of subscriptions, and the request that uploads a WebAssembly filter (`FilterAPI` of RocketMQ
//! 4.9.8).

use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use minimq_protocol::Command;
use minimq_protocol::body::SubscriptionData;
use minimq_protocol::code::request;
use minimq_protocol::filter::subscription::TagExpression;
use minimq_protocol::header::RegisterMessageFilterClassRequest;
use minimq_protocol::message::crc::body_crc;

use crate::error::{Error, Result};
use crate::system::clock::now_ms;

/// Selects the messages of a topic that a consumer gets. All members of a group must use the same filter.
///
/// ```
/// # use minimq_client::{Client, Filter};
/// # fn subscribe(client: &Client) {
/// let consumer = client
///     .push_consumer("billing")
///     .subscribe("orders", Filter::tags("paid"))
///     .subscribe("refunds", Filter::all());
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use = "a filter does nothing until a consumer subscribes with it"]
pub struct Filter {
    kind: Kind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Kind {
    Tags(String),
    Sql(String),
    Wasm { name: String, module: Bytes },
}

impl Filter {
    /// Every message.
    pub fn all() -> Self {
        Self::tags("*")
    }

    /// Messages with one of these tags, as in `a || b`.
    ///
    /// ```
    /// # use minimq_client::Filter;
    /// let filter = Filter::tags("new || paid");
    /// assert_eq!(filter, "new || paid".into());
    /// ```
    pub fn tags(expression: impl Into<String>) -> Self {
        Self {
            kind: Kind::Tags(expression.into()),
        }
    }

    /// Messages whose properties satisfy an SQL-92 expression, such as `price > 10 AND region = 'eu'`. The broker
    /// evaluates it, and must be configured to do so.
    ///
    /// | for | operators |
    /// |---|---|
    /// | numbers | `=`, `<>`, `<`, `<=`, `>`, `>=`, `[NOT] BETWEEN 1 AND 9` |
    /// | text | `=`, `<>`, `[NOT] IN ('a', 'b')`, `[NOT] CONTAINS 'a'`, `[NOT] STARTSWITH 'a'`, `[NOT] ENDSWITH 'a'` |
    /// | missing properties | `IS [NOT] NULL` |
    /// | conditions | `AND`, `OR`, `NOT (…)` |
    ///
    /// Property names and texts are case-sensitive, operators are not. `CONTAINS`, `STARTSWITH` and `ENDSWITH` behave
    /// as in RocketMQ 5.x: if the property is missing or the text in quotes is empty, the condition is false, with or
    /// without its `NOT`.
    ///
    /// ```
    /// # use minimq_client::Filter;
    /// let filter = Filter::sql("region IN ('eu', 'uk') AND price BETWEEN 10 AND 100");
    /// ```
    pub fn sql(expression: impl Into<String>) -> Self {
        Self {
            kind: Kind::Sql(expression.into()),
        }
    }

    /// Messages that a WebAssembly module keeps. Filter servers run the module.
    pub fn wasm(module: impl Into<Bytes>) -> Self {
        let module = module.into();
        let name = format!("minimq.wasm.x{:08x}x{}", body_crc(&module), module.len());
        Self {
            kind: Kind::Wasm { name, module },
        }
    }

    /// As [`wasm`](Self::wasm), from a file in binary or text form.
    ///
    /// ```no_run
    /// # use minimq_client::Filter;
    /// let filter = Filter::wasm_file("affordable.wasm")?.named("shop.Affordable");
    /// # Ok::<(), minimq_client::Error>(())
    /// ```
    pub fn wasm_file(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref();
        let module = std::fs::read(path).map_err(|source| {
            Error::io(format!("reading the filter {}", path.display()), source)
        })?;
        Ok(Self::wasm(module))
    }

    /// Sets the name of a WebAssembly filter (its "class name" in RocketMQ's protocol), which the module can read. The
    /// default is derived from the module's checksum and length.
    pub fn named(mut self, class_name: impl Into<String>) -> Self {
        if let Kind::Wasm { name, .. } = &mut self.kind {
            *name = class_name.into();
        }
        self
    }
}

impl From<&str> for Filter {
    /// A tag expression.
    fn from(expression: &str) -> Self {
        Self::tags(expression)
    }
}

#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) topic: String,
    filter: Filter,
    tags: TagExpression,
    /// Starts as the creation time, in ms since 1970.
    version: AtomicI64,
}

impl Subscription {
    pub(crate) fn new(topic: String, filter: Filter) -> Result<Self> {
        let text = match &filter.kind {
            // Without the trim, a `*` with spaces around it would be read as a tag, and match no message.
            Kind::Tags(text) => Some(text.trim()),
            _ => None,
        };
        let tags = TagExpression::parse(text)
            .map_err(|error| Error::invalid("tag expression", error.to_string()))?;
        match &filter.kind {
            Kind::Sql(text) if text.trim().is_empty() => {
                return Err(Error::invalid("SQL expression", "it is empty"));
            }
            Kind::Wasm { module, .. } if module.is_empty() => {
                return Err(Error::invalid("WASM filter", "the module is empty"));
            }
            Kind::Wasm { name, .. } if name.trim().is_empty() => {
                return Err(Error::invalid("WASM filter", "the name is empty"));
            }
            _ => {}
        }
        Ok(Self {
            topic,
            filter,
            tags,
            version: AtomicI64::new(now_ms()),
        })
    }

    /// Increases the version after the consumer's queues in the topic have changed, so that brokers take the
    /// subscription as a new one.
    pub(crate) fn bump_version(&self) {
        self.version.fetch_max(now_ms(), Ordering::Relaxed);
    }

    /// Gives this subscription a higher version than `old`, because brokers keep the one with the highest version.
    /// `old` may have been bumped after this subscription was created.
    pub(crate) fn supersede(&self, old: &Self) {
        self.version.fetch_max(old.version() + 1, Ordering::Relaxed);
    }

    pub(crate) fn version(&self) -> i64 {
        self.version.load(Ordering::Relaxed)
    }

    /// WebAssembly filters use RocketMQ's "class filter" protocol.
    pub(crate) fn is_class_filter(&self) -> bool {
        matches!(self.filter.kind, Kind::Wasm { .. })
    }

    pub(crate) fn is_sql(&self) -> bool {
        matches!(self.filter.kind, Kind::Sql(_))
    }

    pub(crate) fn expression_type(&self) -> &'static str {
        if self.is_sql() { "SQL92" } else { "TAG" }
    }

    /// The tag or SQL expression, or the name of a WebAssembly filter.
    pub(crate) fn expression(&self) -> &str {
        match &self.filter.kind {
            Kind::Tags(_) => &self.tags.text,
            Kind::Sql(text) => text,
            Kind::Wasm { name, .. } => name,
        }
    }

    /// The client checks tags again, because brokers compare only the hashes of tags.
    pub(crate) fn matches_tag(&self, tag: Option<&str>) -> bool {
        self.tags.matches(tag)
    }

    pub(crate) fn to_subscription_data(&self) -> SubscriptionData {
        SubscriptionData {
            class_filter_mode: self.is_class_filter(),
            code_set: self.tags.codes.clone(),
            expression_type: self.expression_type().to_owned(),
            sub_string: self.expression().to_owned(),
            sub_version: self.version(),
            tags_set: self.tags.tags.clone(),
            topic: self.topic.clone(),
        }
    }

    pub(crate) fn filter_upload(&self, group: &str) -> Option<FilterUpload> {
        match &self.filter.kind {
            Kind::Wasm { name, module } => Some(FilterUpload {
                group: group.to_owned(),
                topic: self.topic.clone(),
                name: name.clone(),
                module: module.clone(),
            }),
            _ => None,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct FilterUpload {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) name: String,
    pub(crate) module: Bytes,
}

impl FilterUpload {
    pub(crate) fn request(&self) -> Command {
        let header = RegisterMessageFilterClassRequest {
            consumer_group: &self.group,
            topic: &self.topic,
            class_name: &self.name,
            class_crc: body_crc(&self.module),
        };
        Command::request_with(request::REGISTER_MESSAGE_FILTER_CLASS, &header)
            .with_body(self.module.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subscription_is_newer_than_the_one_it_replaces() {
        let [new, old] = [(); 2].map(|()| Subscription::new("t".into(), Filter::all()).unwrap());
        old.version.fetch_add(1000, Ordering::Relaxed);
        new.supersede(&old);
        assert!(new.version() > old.version());
    }

    #[test]
    fn tags_are_sent_with_their_hashes() {
        let data = Subscription::new("t".into(), Filter::tags("a || b ||a"))
            .unwrap()
            .to_subscription_data();
        assert_eq!(
            (data.sub_string.as_str(), data.tags_set),
            ("a || b ||a", vec!["a".into(), "b".into()])
        );
        // The hash of a one-letter tag is the letter's character code.
        assert_eq!(data.code_set, [97, 98]);
        assert!(!data.class_filter_mode);
        assert!(Subscription::new("t".into(), Filter::tags("||")).is_err());
        for everything in ["", "  ", "*", " * ", "*\n"] {
            let data = Subscription::new("t".into(), Filter::tags(everything));
            let data = data.unwrap().to_subscription_data();
            assert_eq!((data.sub_string.as_str(), data.tags_set.len()), ("*", 0));
        }
    }

    #[test]
    fn sql_and_wasm_carry_no_tags() {
        let sql = Subscription::new("t".into(), Filter::sql("a > 1")).unwrap();
        assert_eq!(
            (sql.expression_type(), sql.expression()),
            ("SQL92", "a > 1")
        );
        assert!(sql.matches_tag(None));
        let wasm = Subscription::new("t".into(), Filter::wasm("(module)").named("a.B")).unwrap();
        let data = wasm.to_subscription_data();
        assert!(data.class_filter_mode && data.tags_set.is_empty());
        assert_eq!(
            (data.sub_string.as_str(), data.expression_type.as_str()),
            ("a.B", "TAG")
        );
        assert!(Subscription::new("t".into(), Filter::wasm("")).is_err());
    }

    #[test]
    fn an_upload_names_group_topic_class_and_checksum() {
        let wasm = Subscription::new("t".into(), Filter::wasm("(module)").named("a.B")).unwrap();
        let request = wasm.filter_upload("g").unwrap().request();
        let get = |key| request.ext.get(key).unwrap();
        assert_eq!(
            (get("consumerGroup"), get("topic"), get("className")),
            ("g", "t", "a.B")
        );
        assert_eq!(get("classCRC"), body_crc(b"(module)").to_string());
        assert_eq!(&*request.body, b"(module)");
    }
}
