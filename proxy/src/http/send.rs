//! The two routes that send. `messages` sends the request's body as one message, and `batch` takes several messages in
//! JSON.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::HeaderMap;
use hyper::body::Incoming;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use minimq_common::clock::Clock;
use minimq_protocol::internal::dedup::DEDUP_ID;
use minimq_protocol::unique_key::UniqueKeyGenerator;
use serde::{Deserialize, Serialize};

use crate::calls::call::Call;
use crate::calls::dispatch::SEND_OVERHEAD;
use crate::calls::send::{
    MAX_BATCH_MESSAGES, Sent, ValidatedSend, store, validate_with_current_limit,
};
use crate::http::body::{self, AtMost};
use crate::http::error::{Error, Result, to_json};
use crate::http::query::Query;
use crate::wire::memory::RequestCharge;
use crate::wire::status::{self, Refusal, code};
use crate::wire::{Message, Property, Resource, SystemProperties, Time};

const IDEMPOTENCY_KEY: &str = "idempotency-key";
const TRACE_PARENT: &str = "traceparent";
/// The prefix of CloudEvents' headers.
const CLOUD_EVENTS: &str = "ce-";
/// An earlier due time is refused: it lies in 1970, so the sender has probably given seconds instead of milliseconds.
const EARLIEST_DUE_MS: i64 = 10_000_000_000;
const BATCH_EXAMPLE: &str = r#"{"messages":[{"body":"hello"}]}"#;

/// Generates the ids of messages sent over HTTP. Every proxy puts the loopback address into its ids, and a random salt
/// keeps the ids of different proxies apart.
static IDS: LazyLock<UniqueKeyGenerator> = LazyLock::new(|| {
    let ip = Ipv4Addr::LOCALHOST.into();
    UniqueKeyGenerator::new(
        ip,
        std::process::id(),
        fastrand::u32(..),
        TimeZone::system(),
    )
});

/// The context of a request to the route `messages` or `batch`.
pub(super) struct Sending<'a> {
    pub(super) call: &'a Call,
    pub(super) topic: &'a str,
    pub(super) headers: &'a HeaderMap,
    /// The client's address.
    pub(super) host: IpAddr,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    messages: AtMost<BatchMessage, MAX_BATCH_MESSAGES>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct BatchMessage {
    body: Option<String>,
    body_base64: Option<String>,
    tags: Option<String>,
    #[serde(default)]
    keys: Vec<String>,
    message_group: Option<String>,
    dedup_id: Option<String>,
    #[serde(default)]
    properties: BTreeMap<String, String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SendResult<'a> {
    id: &'a str,
    broker: &'a str,
    queue_id: i32,
    queue_offset: i64,
    duplicate: bool,
}

#[derive(Serialize)]
struct BatchResult<'a> {
    messages: Vec<SendResult<'a>>,
}

fn results(sent: &Sent) -> Vec<SendResult<'_>> {
    let results = sent.messages.iter().map(|stored| SendResult {
        id: &stored.id,
        broker: &sent.broker,
        queue_id: stored.queue_id,
        queue_offset: stored.offset,
        duplicate: stored.is_duplicate,
    });
    results.collect()
}

fn invalid(reason: impl Into<String>) -> Refusal {
    Refusal::new(code::BAD_REQUEST, reason)
}

impl Sending<'_> {
    pub(super) async fn send_one(&self, mut query: Query, body: &mut Incoming) -> Result<Vec<u8>> {
        let system = SystemProperties {
            tag: query.text("tags")?,
            keys: query.all("key")?,
            message_group: query.text("messageGroup")?,
            delivery_timestamp: due_time(&mut query)?.map(Time::of_ms),
            priority: query.parsed("priority", "a whole number from 0", |text| {
                text.parse().ok().filter(|priority| *priority >= 0)
            })?,
            ..Default::default()
        };
        let mut properties = query.properties();
        properties.extend(query.text("dedupId")?.map(|id| (DEDUP_ID.to_owned(), id)));
        query.finish()?;
        properties.extend(self.properties_in_headers()?);
        let (body, mut charge) = self.read_body(body, |limit| limit).await?;
        let decode = || {
            let message = self.message(system.clone(), properties.clone(), body.clone());
            Ok(std::iter::once(message))
        };
        let validated = validate_with_current_limit(self.call, decode, &mut charge).await?;
        let sent = self.store(validated).await?;
        Ok(to_json(&results(&sent)[0]))
    }

    pub(super) async fn send_batch(&self, query: Query, body: &mut Incoming) -> Result<Vec<u8>> {
        query.finish()?;
        if let Some(name) = self.headers.keys().find(|name| {
            name.as_str() == IDEMPOTENCY_KEY || name.as_str().starts_with(CLOUD_EVENTS)
        }) {
            return Err(Error::invalid(format!(
                "the header {name} describes a single message: in a batch, give each message its dedupId and properties"
            )));
        }
        let mut shared = self.properties_in_headers()?;
        shared.retain(|(name, _)| name == TRACE_PARENT);
        // Allow extra room, because Base64 and JSON's escapes make bodies longer.
        let (json, mut charge) = self
            .read_body(body, |limit| 2 * limit + SEND_OVERHEAD)
            .await?;
        let decode = || {
            let batch: Batch = body::parse_json(&json, BATCH_EXAMPLE).map_err(invalid)?;
            let messages = batch.messages.0.into_iter();
            Ok(messages.map(|message| self.batch_message(message, &shared)))
        };
        let validated = validate_with_current_limit(self.call, decode, &mut charge).await?;
        let sent = self.store(validated).await?;
        Ok(to_json(&BatchResult {
            messages: results(&sent),
        }))
    }

    /// `max_len` computes the request's size limit from the size limit of a message's body.
    async fn read_body(
        &self,
        body: &mut Incoming,
        max_len: impl Fn(usize) -> usize,
    ) -> Result<(Bytes, RequestCharge)> {
        let context = &self.call.context;
        // Before refusing an oversized send, ask the brokers whether they have raised their limit.
        if body::announced_len(body) > max_len(context.body_limit.get()) {
            Box::pin(self.call.refresh_body_limit()).await;
        }
        body::read(context, body, max_len(context.body_limit.get())).await
    }

    fn properties_in_headers(&self) -> Result<Vec<(String, String)>> {
        let mut properties = Vec::new();
        for (name, value) in self.headers {
            let property = match name.as_str() {
                IDEMPOTENCY_KEY => DEDUP_ID,
                name @ ("content-type" | TRACE_PARENT) => name,
                name if name.starts_with(CLOUD_EVENTS) => name,
                "content-encoding" if value != "identity" => {
                    return Err(Error::invalid(
                        "a body is stored as it comes: leave out Content-Encoding, and name a compression in a \
                         property",
                    ));
                }
                _ => continue,
            };
            let value = str::from_utf8(value.as_bytes())
                .map_err(|_| Error::invalid(format!("the header {name} is not UTF-8")))?;
            properties.push((property.to_owned(), value.to_owned()));
        }
        Ok(properties)
    }

    /// Each message gets the `shared` properties, except those that it sets itself.
    fn batch_message(
        &self,
        mut given: BatchMessage,
        shared: &[(String, String)],
    ) -> status::Result<Message> {
        let body = match (given.body, given.body_base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(encoded)) => STANDARD
                .decode(encoded)
                .map_err(|error| invalid(format!("bodyBase64 is not Base64: {error}")))?,
            _ => return Err(invalid("a message needs either body or bodyBase64")),
        };
        for (name, value) in shared {
            given
                .properties
                .entry(name.clone())
                .or_insert(value.clone());
        }
        let mut properties: Vec<_> = given.properties.into_iter().collect();
        properties.extend(given.dedup_id.map(|id| (DEDUP_ID.to_owned(), id)));
        let system = SystemProperties {
            tag: given.tags,
            keys: given.keys,
            message_group: given.message_group,
            ..Default::default()
        };
        self.message(system, properties, body.into())
    }

    fn message(
        &self,
        system: SystemProperties,
        mut properties: Vec<(String, String)>,
        body: Bytes,
    ) -> status::Result<Message> {
        properties.sort_unstable();
        properties.dedup();
        if let Some(pair) = properties.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(invalid(match &*pair[0].0 {
                DEDUP_ID => "dedupId and Idempotency-Key differ: give only one".to_owned(),
                name => format!("the property \"{name:.200}\" has two values: give only one"),
            }));
        }
        if properties.contains(&(DEDUP_ID.to_owned(), String::new())) {
            return Err(invalid("the dedupId is empty: give one, or leave it out"));
        }
        let properties = properties.into_iter();
        Ok(Message {
            topic: Resource::named(self.topic),
            user_properties: properties
                .map(|(key, value)| Property { key, value })
                .collect(),
            system_properties: Some(SystemProperties {
                message_id: IDS.next(Clock::system().now_ms()),
                born_host: self.host.to_string(),
                ..system
            }),
            body,
        })
    }

    async fn store(&self, validated: ValidatedSend) -> Result<Sent> {
        // Restart the timeout, so that the time that the body took to arrive does not count.
        let call = self
            .call
            .with_timeout(self.call.context.timings.http_timeout);
        let topic = self.topic;
        // A dedup id needs a topic that deduplicates. The topic's cached settings may be outdated, so fetch them again
        // before refusing the send.
        if validated.has_dedup_id() && !call.ensure_publishing(topic, topic).await?.has_dedup_window
        {
            let (_, description) = Box::pin(call.refresh_description(topic)).await?;
            if !description.rules.has_dedup_window {
                return Err(Error::invalid(format!(
                    "topic {topic} does not deduplicate: leave out dedupId and Idempotency-Key, or run `mqadmin topic \
                     alter {topic} --set dedup.window=600`"
                )));
            }
        }
        store(&call, validated).await.map_err(Error::of_store)
    }
}

/// The time at which a timed message is due, in ms since 1970.
fn due_time(query: &mut Query) -> Result<Option<i64>> {
    let after = query.millis("after", 0..=i64::MAX)?;
    let expected =
        "a time such as 2027-01-31T08:00:00Z (write + as %2B), or milliseconds since 1970";
    let at = query.parsed("at", expected, |text| match text.parse::<i64>() {
        Ok(ms) => (ms >= EARLIEST_DUE_MS).then_some(ms),
        Err(_) => Some(text.parse::<Timestamp>().ok()?.as_millisecond()),
    })?;
    match (after, at) {
        (Some(_), Some(_)) => Err(Error::invalid("give either after or at, not both")),
        (Some(delay), None) => Ok(Some(Clock::system().now_ms().saturating_add(delay))),
        (None, at) => Ok(at),
    }
}
