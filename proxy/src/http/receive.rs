//! The HTTP route `receive`, which waits for a group's next messages and returns them as JSON.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::body::Incoming;
use minimq_common::clock::Clock;
use minimq_protocol::header::MOST_FETCHED_AHEAD;
use serde::Serialize;

use crate::calls::call::Call;
use crate::calls::receive::{Polled, ReceiveOptions, Start, next_batch};
use crate::http::body;
use crate::http::error::{Error, Result, to_json};
use crate::http::query::{A_TIME, Query, parse_time};
use crate::http::route::Route;
use crate::http::settle::{encode_receipt, invisible_ms};
use crate::wire::{
    FILTER_SQL, FilterExpression, Message, MessageQueue, ReceiveMessageRequest, Resource, Time,
};

/// A worker whose clock is ahead by less than this may start its group "now".
const MAX_CLOCK_SKEW_MS: i64 = 60_000;

#[derive(Serialize)]
struct Received<'a> {
    messages: Vec<Delivery<'a>>,
    /// There are no messages yet, but some may be waiting.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    searching: bool,
}

/// One received message. Fields that also occur in the output of `mqadmin topic consume --each json` have the same
/// names as there.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Delivery<'a> {
    id: String,
    topic: &'a str,
    /// The topic that a dead letter comes from.
    #[serde(skip_serializing_if = "Option::is_none")]
    original_topic: Option<String>,
    broker: &'a str,
    queue_id: i32,
    queue_offset: Option<i64>,
    tags: Option<String>,
    keys: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace_context: Option<String>,
    born: Option<i64>,
    stored: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    due: Option<i64>,
    properties: BTreeMap<String, String>,
    #[serde(flatten)]
    body: DeliveredBody,
    attempt: Option<i32>,
    receipt: String,
}

#[derive(Serialize)]
enum DeliveredBody {
    #[serde(rename = "body")]
    Text(String),
    #[serde(rename = "bodyBase64")]
    Base64(String),
}

impl<'a> Delivery<'a> {
    fn new(message: Message, topic: &'a str, broker: &'a str) -> Self {
        let system = message.system_properties.unwrap_or_default();
        let properties = message.user_properties.into_iter();
        Self {
            id: system.message_id,
            topic,
            original_topic: system.dead_letter_queue.map(|origin| origin.topic),
            broker,
            queue_id: system.queue_id,
            queue_offset: system.queue_offset,
            tags: system.tag,
            keys: system.keys,
            message_group: system.message_group,
            priority: system.priority,
            trace_context: system.trace_context,
            born: system.born_timestamp.as_ref().map(Time::ms),
            stored: system.store_timestamp.as_ref().map(Time::ms),
            due: system.delivery_timestamp.as_ref().map(Time::ms),
            properties: properties.map(|pair| (pair.key, pair.value)).collect(),
            body: match str::from_utf8(&message.body) {
                Ok(text) => DeliveredBody::Text(text.to_owned()),
                Err(_) => DeliveredBody::Base64(STANDARD.encode(&message.body)),
            },
            attempt: system.delivery_attempt,
            receipt: encode_receipt(&system.receipt_handle.unwrap_or_default()),
        }
    }
}

pub(super) async fn receive(
    call: &Call,
    route: &Route,
    mut query: Query,
    body: &mut Incoming,
) -> Result<Vec<u8>> {
    let timings = &call.context.timings;
    let longest_wait_ms = timings.max_receive_wait.as_millis() as i64;
    let max = query.parsed(
        "max",
        format_args!("from 1 to {MOST_FETCHED_AHEAD}"),
        |text| {
            let max = text.parse().ok()?;
            (1..=MOST_FETCHED_AHEAD).contains(&max).then_some(max)
        },
    )?;
    let wait_ms = query
        .millis("wait", 0..=longest_wait_ms)?
        .unwrap_or(longest_wait_ms);
    let request = ReceiveMessageRequest {
        group: Resource::named(&route.group),
        message_queue: Some(MessageQueue {
            topic: Resource::named(&route.topic),
            ..Default::default()
        }),
        batch_size: max.unwrap_or(1),
        long_polling_timeout: Some(Time::of_ms(wait_ms)),
        invisible_duration: Some(Time::of_ms(invisible_ms(&mut query)?)),
        filter_expression: filter(&mut query)?,
        ..Default::default()
    };
    let is_ordered = query.parsed("ordered", "true or false", |text| text.parse().ok())?;
    let start = start(&mut query)?;
    query.finish()?;
    let options = ReceiveOptions {
        start,
        is_ordered: is_ordered.unwrap_or(false),
        allows_large_answer: true,
        ..Default::default()
    };
    let charge = body::read_empty(&call.context, body).await?;
    let call = call.with_timeout(Duration::from_millis(wait_ms as u64) + timings.http_timeout);
    let mut batch = match next_batch(call, request, options, charge).await? {
        Polled::Messages(batch) => batch,
        empty => {
            return Ok(to_json(&Received {
                messages: vec![],
                searching: matches!(empty, Polled::Searching),
            }));
        }
    };
    let messages = batch.deliver().into_iter();
    Ok(to_json(&Received {
        messages: messages
            .map(|message| Delivery::new(message, &route.topic, batch.broker()))
            .collect(),
        searching: false,
    }))
}

fn start(query: &mut Query) -> Result<Start> {
    let expected = format_args!("beginning, end, {A_TIME}");
    let start = query.parsed("from", expected, |text| match text {
        "beginning" => Some(Start::Beginning),
        "end" => Some(Start::End),
        time => parse_time(time).map(Start::At),
    })?;
    match start {
        Some(Start::At(time_ms)) if time_ms > Clock::system().now_ms() + MAX_CLOCK_SKEW_MS => Err(
            Error::invalid("the parameter from lies in the future: give a past time, or end"),
        ),
        start => Ok(start.unwrap_or(Start::Beginning)),
    }
}

fn filter(query: &mut Query) -> Result<Option<FilterExpression>> {
    match (query.text("tags")?, query.text("sql")?) {
        (Some(_), Some(_)) => Err(Error::invalid(
            "give either tags or sql, not both. In SQL, the tag is TAGS",
        )),
        (None, Some(expression)) => Ok(Some(FilterExpression {
            kind: FILTER_SQL,
            expression,
        })),
        (tags, None) => Ok(tags.map(|expression| FilterExpression {
            expression,
            ..Default::default()
        })),
    }
}
