//! `ReceiveMessage`.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use minimq_common::sqs::{Error, ErrorCode, QueueName, Result, number_within, parse_request};
use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::message::dedup::DEDUP_ID;
use minimq_protocol::message::properties::name::{KEYS, TAGS};
use minimq_protocol::settings::attributes::SQS_WAIT;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::calls::receive::{Polled, ReceiveOptions, Start, next_batch};
use crate::http::body::AtMost;
use crate::http::error::{Reply, to_json};
use crate::http::settle::encode_receipt;
use crate::sqs::attributes::{Attributes, GROUP_ID, SOURCE_TOPIC, TRACE_HEADER, md5};
use crate::sqs::queues::{MAX_NAMES, cached_settings};
use crate::sqs::redrive;
use crate::sqs::request::Request;
use crate::sqs::send::{AWS_TRACE_HEADER, check_token, sequence_number};
use crate::sqs::settle::visibility_ms;
use crate::wire::{Message, MessageQueue, ReceiveMessageRequest, Resource, Time};

const MAX_MESSAGES: i32 = 10;
/// The attribute that a message gets, asked for or not, if its body is no text and is therefore given in Base64.
const BODY_ENCODING: &str = "body.encoding";

const RECEIVE_COUNT: &str = "ApproximateReceiveCount";
const SOURCE_ARN: &str = "DeadLetterQueueSourceArn";
const DEDUPLICATION_ID: &str = "MessageDeduplicationId";
const MESSAGE_GROUP_ID: &str = "MessageGroupId";
const SENT_TIMESTAMP: &str = "SentTimestamp";
const SEQUENCE_NUMBER: &str = "SequenceNumber";
const SYSTEM_ATTRIBUTES: [&str; 8] = [
    "All",
    AWS_TRACE_HEADER,
    RECEIVE_COUNT,
    SOURCE_ARN,
    DEDUPLICATION_ID,
    MESSAGE_GROUP_ID,
    SENT_TIMESTAMP,
    SEQUENCE_NUMBER,
];

type Names = Option<AtMost<String, MAX_NAMES>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct ReceiveMessage {
    queue_url: Option<String>,
    /// The former name of `message_system_attribute_names`.
    attribute_names: Names,
    message_system_attribute_names: Names,
    message_attribute_names: Names,
    max_number_of_messages: Option<i32>,
    visibility_timeout: Option<i64>,
    wait_time_seconds: Option<i64>,
    receive_request_attempt_id: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Received {
    /// Amazon leaves an empty list out, and programs test for that.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    messages: Vec<Delivery>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Delivery {
    message_id: String,
    receipt_handle: String,
    body: String,
    #[serde(rename = "MD5OfBody")]
    body_digest: String,
    #[serde(rename = "Attributes", skip_serializing_if = "BTreeMap::is_empty")]
    system_attributes: BTreeMap<&'static str, String>,
    #[serde(skip_serializing_if = "Attributes::is_empty")]
    message_attributes: Attributes,
    #[serde(
        rename = "MD5OfMessageAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    attributes_digest: Option<String>,
}

/// What a receive wants to know about each message.
struct Wanted {
    system_attributes: Vec<String>,
    attributes: Vec<String>,
}

impl Wanted {
    fn of(given: &mut ReceiveMessage) -> Result<Self> {
        let take = |names: &mut Names| names.take().map_or(Vec::new(), |names| names.0);
        let system_attributes = [
            take(&mut given.attribute_names),
            take(&mut given.message_system_attribute_names),
        ]
        .concat();
        if let Some(name) = system_attributes
            .iter()
            .find(|name| !SYSTEM_ATTRIBUTES.contains(&name.as_str()))
        {
            return Err(ErrorCode::InvalidAttributeName.because(format!(
                "mini-MQ's messages have no system attribute \"{name:.200}\": ask for {}",
                SYSTEM_ATTRIBUTES.join(", ")
            )));
        }
        Ok(Self {
            system_attributes,
            attributes: take(&mut given.message_attribute_names),
        })
    }

    fn delivery(&self, message: Message, queue: &QueueName, region: &str) -> Delivery {
        let system = message.system_properties.unwrap_or_default();
        let property = |name: &str| {
            Some(
                message
                    .user_properties
                    .iter()
                    .find(|pair| pair.key == name)?
                    .value
                    .clone(),
            )
        };
        let source = property(SOURCE_TOPIC).and_then(|topic| QueueName::of_topic(&topic));
        let all = [
            (AWS_TRACE_HEADER, property(TRACE_HEADER)),
            (
                RECEIVE_COUNT,
                system.delivery_attempt.map(|attempt| attempt.to_string()),
            ),
            (SOURCE_ARN, source.map(|source| source.arn(region))),
            (
                DEDUPLICATION_ID,
                property(DEDUP_ID).filter(|_| queue.is_fifo()),
            ),
            (
                MESSAGE_GROUP_ID,
                property(GROUP_ID).or(system.message_group),
            ),
            (
                SENT_TIMESTAMP,
                system.born_timestamp.map(|time| time.ms().to_string()),
            ),
            (
                SEQUENCE_NUMBER,
                system
                    .queue_offset
                    .filter(|_| queue.is_fifo())
                    .map(|offset| sequence_number(system.queue_id, offset)),
            ),
        ];
        let is_wanted = |name: &str| {
            self.system_attributes
                .iter()
                .any(|wanted| wanted == name || wanted == "All")
        };
        let system_attributes = all
            .into_iter()
            .filter_map(|(name, value)| Some((name, value.filter(|_| is_wanted(name))?)));

        let mut attributes = Attributes::of_properties(&message.user_properties);
        let keys = Some(system.keys.join(" ")).filter(|keys| !keys.is_empty());
        for (name, value) in [(TAGS, system.tag), (KEYS, keys)] {
            value
                .into_iter()
                .for_each(|value| attributes.add_text(name, value));
        }
        attributes.select(&self.attributes);
        let body = String::from_utf8(message.body.into()).unwrap_or_else(|binary| {
            attributes.set_text(BODY_ENCODING, "base64".to_owned());
            STANDARD.encode(binary.as_bytes())
        });
        Delivery {
            message_id: system.message_id,
            receipt_handle: encode_receipt(&system.receipt_handle.unwrap_or_default()),
            body_digest: md5(body.as_bytes()),
            body,
            system_attributes: system_attributes.collect(),
            attributes_digest: attributes.md5(),
            message_attributes: attributes,
        }
    }
}

pub(super) async fn receive(request: &mut Request<'_>) -> Result<Reply> {
    let mut given: ReceiveMessage = parse_request(&request.body)?;
    let queue = QueueName::of_url(given.queue_url.as_deref())?;
    let wanted = Wanted::of(&mut given)?;
    let count = given.max_number_of_messages.unwrap_or(1);
    if !(1..=MAX_MESSAGES).contains(&count) {
        return Err(Error::invalid(format!(
            "MaxNumberOfMessages must be from 1 to {MAX_MESSAGES}"
        )));
    }
    check_token(
        "ReceiveRequestAttemptId",
        given.receive_request_attempt_id.as_deref(),
    )?;
    let call = request.open_consumer_call(&queue)?;
    let settings = cached_settings(request, &call, &queue).await?;
    // A broker hides a message for at least 1 ms.
    let invisible_ms =
        visibility_ms(given.visibility_timeout.unwrap_or(settings.visibility_s))?.max(1);
    let wait_s = given.wait_time_seconds.or(Some(settings.wait_s));
    let wait_s = number_within(&SQS_WAIT, "WaitTimeSeconds", wait_s).map_err(Error::invalid)?;
    let wait_until = Instant::now() + Duration::from_secs(wait_s as u64);
    let options = ReceiveOptions {
        start: Start::Beginning,
        is_ordered: queue.is_fifo(),
        allows_peeking: true,
        // Only a redrive policy gives a message up.
        max_retries: Some(SubscriptionGroupConfig::UNLIMITED_RETRIES),
        ..Default::default()
    };
    let context = &call.context;
    // If all messages of an answer are redriven, others may wait behind them.
    let messages = loop {
        let wait = wait_until.saturating_duration_since(Instant::now());
        let pop = ReceiveMessageRequest {
            group: Resource::named(queue.topic()),
            message_queue: Some(MessageQueue {
                topic: Resource::named(queue.topic()),
                ..Default::default()
            }),
            batch_size: count,
            long_polling_timeout: Some(Time::of_ms(wait.as_millis() as i64)),
            invisible_duration: Some(Time::of_ms(invisible_ms)),
            attempt_id: given.receive_request_attempt_id.clone(),
            ..Default::default()
        };
        let call = call.with_timeout(wait + context.timings.http_timeout);
        let Polled::Messages(mut batch) =
            next_batch(call.clone(), pop, options, context.memory.new_request()).await?
        else {
            break Vec::new();
        };
        let mut messages = batch.deliver();
        let Some(policy) = &settings.redrive else {
            break messages;
        };
        let moves = messages.extract_if(.., |message| redrive::is_due(policy, message));
        let moves = moves.map(|message| {
            Box::pin(redrive::redrive(
                &call,
                &queue,
                policy,
                batch.broker(),
                message,
            ))
        });
        let has_failed = join_all(moves.collect::<Vec<_>>())
            .await
            .iter()
            .any(|moved| moved.is_err());
        if !messages.is_empty()
            || has_failed
            || Instant::now() > wait_until + context.timings.short_timeout
        {
            break messages;
        }
    };
    let deliveries = messages
        .into_iter()
        .map(|message| wanted.delivery(message, &queue, request.region()));
    Ok(Reply::Admitted(to_json(&Received {
        messages: deliveries.collect(),
    })))
}
