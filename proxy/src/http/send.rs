//! The routes that send. `messages` and `webhook` send the request's body as one message, and `batch` takes several
//! messages in JSON.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::HeaderMap;
use hyper::body::Incoming;
use jiff::tz::TimeZone;
use minimq_common::clock::Clock;
use minimq_protocol::message::dedup::DEDUP_ID;
use minimq_protocol::message::unique_key::UniqueKeyGenerator;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::calls::call::Call;
use crate::calls::dispatch::SEND_OVERHEAD;
use crate::calls::send::{
    EmptyBody, MAX_BATCH_MESSAGES, Sent, ValidatedSend, store, validate_with_current_limit,
};
use crate::http::body::{self, AtMost};
use crate::http::error::{Error, Reply, Result, to_json};
use crate::http::headers::{self, Properties};
use crate::http::query::{A_TIME, Query, parse_time};
use crate::wire::memory::RequestCharge;
use crate::wire::status::{self, Refusal, code};
use crate::wire::{Message, Property, Resource, SystemProperties, Time};

/// The property with a webhook's query. No header can replace it, because their names are in lower case.
const WEBHOOK_QUERY: &str = "httpQuery";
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

/// The context of a request to the route `messages`, `webhook` or `batch`.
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
    #[serde(deserialize_with = "Option::deserialize")]
    messages: Option<AtMost<BatchMessage, MAX_BATCH_MESSAGES>>,
}

/// Recognises a batch without messages. It stops at the first message of any other.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EmptyBatch {
    #[serde(rename = "messages", deserialize_with = "Option::deserialize")]
    _messages: Option<[IgnoredAny; 0]>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct BatchMessage {
    body: Option<String>,
    body_base64: Option<String>,
    tags: Option<String>,
    keys: Option<Vec<String>>,
    message_group: Option<String>,
    dedup_id: Option<String>,
    properties: Option<BTreeMap<String, Option<String>>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SendResult<'a> {
    id: &'a str,
    broker: &'a str,
    queue_id: i32,
    queue_offset: i64,
    duplicate: bool,
    #[serde(skip_serializing_if = "str::is_empty")]
    recall_handle: &'a str,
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
        recall_handle: &sent.recall_handle,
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
        properties.extend(headers::of_message(self.headers)?);
        self.send_body(system, properties, body, EmptyBody::Refused)
            .await
    }

    pub(super) async fn send_webhook(&self, query: &str, body: &mut Incoming) -> Result<Vec<u8>> {
        let mut properties = headers::of_webhook(self.headers)?;
        if !query.is_empty() {
            properties.push((WEBHOOK_QUERY.to_owned(), query.to_owned()));
        }
        self.send_body(
            SystemProperties::default(),
            properties,
            body,
            EmptyBody::Allowed,
        )
        .await
    }

    async fn send_body(
        &self,
        system: SystemProperties,
        properties: Properties,
        body: &mut Incoming,
        empty_body: EmptyBody,
    ) -> Result<Vec<u8>> {
        let (body, mut charge) = self.read_body(body, |limit| limit).await?;
        let decode = || {
            let message = self.message(system.clone(), properties.clone(), body.clone());
            Ok(std::iter::once(message))
        };
        let validated =
            validate_with_current_limit(self.call, decode, empty_body, &mut charge).await?;
        let sent = self.store(validated).await?;
        Ok(to_json(&results(&sent)[0]))
    }

    pub(super) async fn send_batch(&self, query: Query, body: &mut Incoming) -> Result<Reply> {
        query.finish()?;
        let shared = headers::of_batch(self.headers)?;
        // Allow extra room, because Base64 and JSON's escapes make bodies longer.
        let (json, mut charge) = self
            .read_body(body, |limit| 2 * limit + SEND_OVERHEAD)
            .await?;
        if body::parse_json::<EmptyBatch>(&json, BATCH_EXAMPLE).is_ok() {
            return Ok(Reply::NothingToDo(to_json(&BatchResult {
                messages: Vec::new(),
            })));
        }
        let decode = || {
            let batch: Batch = body::parse_json(&json, BATCH_EXAMPLE).map_err(invalid)?;
            let messages = batch
                .messages
                .map_or(Vec::new(), |messages| messages.0)
                .into_iter();
            Ok(messages.map(|message| self.batch_message(message, &shared)))
        };
        let validated =
            validate_with_current_limit(self.call, decode, EmptyBody::Refused, &mut charge).await?;
        let sent = self.store(validated).await?;
        Ok(Reply::Admitted(to_json(&BatchResult {
            messages: results(&sent),
        })))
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

    /// Each message gets the `shared` properties, except those that it sets itself.
    fn batch_message(
        &self,
        given: BatchMessage,
        shared: &[(String, String)],
    ) -> status::Result<Message> {
        let body = match (given.body, given.body_base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(encoded)) => STANDARD
                .decode(encoded)
                .map_err(|error| invalid(format!("bodyBase64 is not Base64: {error}")))?,
            _ => return Err(invalid("a message needs either body or bodyBase64")),
        };
        let mut properties: BTreeMap<_, _> = shared.iter().cloned().collect();
        let own = given.properties.into_iter().flatten();
        properties.extend(own.filter_map(|(name, value)| Some((name, value?))));
        let mut properties = Vec::from_iter(properties);
        properties.extend(given.dedup_id.map(|id| (DEDUP_ID.to_owned(), id)));
        let system = SystemProperties {
            tag: given.tags,
            keys: given.keys.unwrap_or_default(),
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
        if let Some(key) = system.keys.iter().find(|key| key.contains(' ')) {
            return Err(invalid(format!(
                "the key \"{key:.200}\" has a space, which separates keys: replace it, or give each part as a key"
            )));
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
        store(&call, validated).await.map_err(Error::of_store)
    }
}

/// The time at which a timed message is due, in ms since 1970.
fn due_time(query: &mut Query) -> Result<Option<i64>> {
    let after = query.millis("after", 0..=i64::MAX)?;
    let at = query.parsed("at", A_TIME, parse_time)?;
    match (after, at) {
        (Some(_), Some(_)) => Err(Error::invalid("give either after or at, not both")),
        (Some(delay), None) => Ok(Some(Clock::system().now_ms().saturating_add(delay))),
        (None, at) => Ok(at),
    }
}
