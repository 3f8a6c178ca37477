//! `SendMessage` and `SendMessageBatch`.

use bytes::Bytes;
use futures_util::future::join_all;
use minimq_common::clock::Clock;
use minimq_common::sqs::{
    Error, ErrorCode, QueueName, QueueSettings, Result, number_within, parse_request,
};
use minimq_protocol::message::dedup::DEDUP_ID;
use minimq_protocol::settings::attributes::SQS_DELAY;
use minimq_protocol::wire::aws_signature::hash;
use serde::{Deserialize, Serialize};

use crate::calls::call::Call;
use crate::calls::send::{EmptyBody, Stored, ValidatedSend, store, validate_with_current_limit};
use crate::http::error::{Reply, to_json};
use crate::sqs::attributes::{
    Attributes, GROUP_ID, GivenAttributes, TRACE_HEADER, check_characters, md5, property,
};
use crate::sqs::batch::{self, Batch};
use crate::sqs::queues::cached_settings;
use crate::sqs::request::Request;
use crate::wire::memory::RequestCharge;
use crate::wire::message::MAX_MESSAGE_GROUP_BYTES;
use crate::wire::status::{self, Refusal, Retry};
use crate::wire::{Message, Resource, SystemProperties, Time};

/// For one message, and for all of a batch together.
pub(super) const MAX_BYTES: usize = 1 << 20;
const MAX_TOKEN_LEN: usize = 128;
pub(super) const AWS_TRACE_HEADER: &str = "AWSTraceHeader";

/// The request `SendMessage`, or an entry of a batch.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct Given {
    /// Only in `SendMessage`.
    queue_url: Option<String>,
    /// Only in an entry.
    id: Option<String>,
    message_body: Option<String>,
    delay_seconds: Option<i64>,
    message_attributes: Option<GivenAttributes>,
    message_system_attributes: Option<GivenAttributes>,
    message_deduplication_id: Option<String>,
    message_group_id: Option<String>,
}

/// The digests are those of the request, also for a duplicate, because SDKs compare them with what they have sent.
#[derive(Serialize)]
struct Digests {
    #[serde(rename = "MD5OfMessageBody")]
    body: String,
    #[serde(
        rename = "MD5OfMessageAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    attributes: Option<String>,
    #[serde(
        rename = "MD5OfMessageSystemAttributes",
        skip_serializing_if = "Option::is_none"
    )]
    system_attributes: Option<String>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Accepted {
    message_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    sequence_number: Option<String>,
    #[serde(flatten)]
    digests: Digests,
}

/// A message that SQS's rules allow.
struct Checked {
    message: Message,
    digests: Digests,
    /// As Amazon counts it.
    size: usize,
}

/// The queue that a request sends to.
struct Destination {
    call: Call,
    queue: QueueName,
    settings: QueueSettings,
    born_host: String,
}

/// Checks a `MessageGroupId`, a `MessageDeduplicationId` or a `ReceiveRequestAttemptId`.
pub(super) fn check_token(name: &str, token: Option<&str>) -> Result<()> {
    let is_valid = |text: &str| {
        (1..=MAX_TOKEN_LEN).contains(&text.len())
            && text.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if token.is_none_or(is_valid) {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "{name} has 1 to {MAX_TOKEN_LEN} letters, digits and punctuation marks of ASCII"
    )))
}

/// A message's position in its topic, padded so that the numbers also sort as texts.
pub(super) fn sequence_number(queue_id: i32, offset: i64) -> String {
    format!("{offset:015}{queue_id:05}")
}

/// A random UUID, because some frameworks parse the id as one.
fn new_message_id() -> String {
    let [a, b, c, d, e] = [32, 16, 12, 14, 48].map(|bits| fastrand::u64(..1 << bits));
    format!("{a:08x}-{b:04x}-4{c:03x}-{:04x}-{e:012x}", 0x8000 | d)
}

impl Destination {
    async fn open(request: &mut Request<'_>, url: Option<&str>) -> Result<Self> {
        let queue = QueueName::of_url(url)?;
        let call = request.open_call()?;
        Ok(Self {
            settings: cached_settings(request, &call, &queue).await?,
            born_host: request.peer.address.ip().to_string(),
            call,
            queue,
        })
    }

    fn check(&self, given: Given) -> Result<Checked> {
        if given.id.is_some() || given.queue_url.is_some() {
            return Err(batch::misplaced_parameter());
        }
        let body = given
            .message_body
            .filter(|body| !body.is_empty())
            .ok_or_else(|| Error::missing("MessageBody"))?;
        check_characters(&body, "the body")?;
        let attributes = Attributes::checked(given.message_attributes)?;
        let system_attributes = Attributes::checked(given.message_system_attributes)?;
        let size = body.len() + attributes.size();
        if size as i64 > self.settings.max_bytes {
            return Err(Error::invalid(format!(
                "the message has {size} bytes with its attributes, and the queue's MaximumMessageSize is {}",
                self.settings.max_bytes
            )));
        }
        let digests = Digests {
            body: md5(body.as_bytes()),
            attributes: attributes.md5(),
            system_attributes: system_attributes.md5(),
        };
        let mut properties = attributes.into_properties();
        if !system_attributes.is_empty() {
            let only_trace = || {
                Error::invalid(format!(
                    "the only system attribute of a send is the String {AWS_TRACE_HEADER}"
                ))
            };
            let trace = system_attributes
                .only_text(AWS_TRACE_HEADER)
                .ok_or_else(only_trace)?;
            properties.push(property(TRACE_HEADER, trace.to_owned()));
        }
        properties.extend(
            self.dedup_id(given.message_deduplication_id, &body)?
                .map(|id| property(DEDUP_ID, id)),
        );
        let message_group = self.message_group(given.message_group_id.as_deref())?;
        let group_id = given
            .message_group_id
            .filter(|id| Some(id) != message_group.as_ref());
        properties.extend(group_id.map(|id| property(GROUP_ID, id)));
        let message = Message {
            topic: Resource::named(self.queue.topic()),
            user_properties: properties,
            system_properties: Some(SystemProperties {
                message_id: new_message_id(),
                born_host: self.born_host.clone(),
                message_group,
                delivery_timestamp: self.due_time(given.delay_seconds)?,
                ..Default::default()
            }),
            body: Bytes::from(body),
        };
        Ok(Checked {
            message,
            digests,
            size,
        })
    }

    fn dedup_id(&self, given: Option<String>, body: &str) -> Result<Option<String>> {
        check_token("MessageDeduplicationId", given.as_deref())?;
        match (self.queue.is_fifo(), given) {
            (false, None) => Ok(None),
            (false, Some(_)) => Err(Error::invalid(
                "MessageDeduplicationId is only for FIFO queues",
            )),
            (true, Some(id)) => Ok(Some(id)),
            (true, None) if self.settings.deduplicates_by_content => {
                Ok(Some(hash(body.as_bytes())))
            }
            (true, None) => Err(Error::invalid(
                "a FIFO queue needs a MessageDeduplicationId, unless it has ContentBasedDeduplication",
            )),
        }
    }

    /// `None` in a standard queue, where a `MessageGroupId` must not order messages.
    fn message_group(&self, group_id: Option<&str>) -> Result<Option<String>> {
        check_token("MessageGroupId", group_id)?;
        match (self.queue.is_fifo(), group_id) {
            (false, _) => Ok(None),
            (true, None) => Err(Error::missing("MessageGroupId")),
            (true, Some(id)) if id.len() <= MAX_MESSAGE_GROUP_BYTES => Ok(Some(id.to_owned())),
            (true, Some(id)) => Ok(Some(
                hash(id.as_bytes())[..MAX_MESSAGE_GROUP_BYTES].to_owned(),
            )),
        }
    }

    fn due_time(&self, delay_s: Option<i64>) -> Result<Option<Time>> {
        let delay_s = delay_s.or(Some(self.settings.delay_s));
        match number_within(&SQS_DELAY, "DelaySeconds", delay_s).map_err(Error::invalid)? {
            0 => Ok(None),
            _ if self.queue.is_fifo() => Err(Error::invalid(
                "a message of a FIFO queue cannot have DelaySeconds",
            )),
            seconds => Ok(Some(Time::of_ms(Clock::system().now_ms() + seconds * 1000))),
        }
    }

    async fn store(&self, send: ValidatedSend) -> Result<Vec<Stored>> {
        // Restart the timeout, which fetching the settings may have used.
        let call = self
            .call
            .with_timeout(self.call.context.timings.http_timeout);
        Ok(store(&call, send).await.map_err(error_of_store)?.messages)
    }

    fn accepted(&self, stored: Stored, digests: Digests) -> Accepted {
        Accepted {
            message_id: stored.id,
            sequence_number: self
                .queue
                .is_fifo()
                .then(|| sequence_number(stored.queue_id, stored.offset)),
            digests,
        }
    }
}

fn error_of_store(refusal: Refusal) -> Error {
    if refusal.retry != Retry::OutcomeUnknown {
        return refusal.into();
    }
    ErrorCode::ServiceUnavailable.because(format!(
        "{}. The message may have been stored: send it again",
        refusal.reason()
    ))
}

/// Applies the rules that hold for the messages of all clients.
pub(super) async fn validate(
    call: &Call,
    message: &Message,
    charge: &mut RequestCharge,
) -> status::Result<ValidatedSend> {
    let decode = || Ok(std::iter::once(Ok(message.clone())));
    validate_with_current_limit(call, decode, EmptyBody::Allowed, charge).await
}

pub(super) async fn send_one(request: &mut Request<'_>) -> Result<Reply> {
    let mut given: Given = parse_request(&request.body)?;
    let destination = Destination::open(request, given.queue_url.take().as_deref()).await?;
    let Checked {
        message, digests, ..
    } = destination.check(given)?;
    let send = validate(&destination.call, &message, &mut request.charge).await?;
    let stored = destination.store(send).await?.remove(0);
    Ok(Reply::Admitted(to_json(
        &destination.accepted(stored, digests),
    )))
}

/// The entries that are stored together. All those of one message group are, so that none can overtake another.
struct JointSend {
    send: ValidatedSend,
    /// The position of each entry in its batch.
    entries: Vec<(usize, Digests)>,
}

pub(super) async fn send_batch(request: &mut Request<'_>) -> Result<Reply> {
    let mut batch: Batch<Given> = parse_request(&request.body)?;
    let url = batch.queue_url.take();
    let (ids, entries) = batch.into_entries(|entry| entry.id.take())?;
    let destination = Destination::open(request, url.as_deref()).await?;
    let entries: Vec<_> = entries
        .into_iter()
        .map(|given| destination.check(given))
        .collect();
    let size: usize = entries.iter().flatten().map(|entry| entry.size).sum();
    if size > MAX_BYTES {
        let message =
            format!("the messages of a batch have at most {MAX_BYTES} bytes together, not {size}");
        return Err(ErrorCode::BatchRequestTooLong.because(message));
    }
    let mut results = Vec::new();
    let mut sends = Vec::<JointSend>::new();
    for (position, entry) in entries.into_iter().enumerate() {
        let validated = async {
            let Checked {
                message, digests, ..
            } = entry?;
            Ok((
                validate(&destination.call, &message, &mut request.charge).await?,
                digests,
            ))
        };
        match validated.await {
            Err(error) => results.push((position, Err(error))),
            Ok((send, digests)) => {
                match sends.iter_mut().find(|joint| joint.send.can_take(&send)) {
                    Some(joint) => {
                        joint.send.append(send);
                        joint.entries.push((position, digests));
                    }
                    None => sends.push(JointSend {
                        send,
                        entries: vec![(position, digests)],
                    }),
                }
            }
        }
    }
    let (sends, entries): (Vec<_>, Vec<_>) = sends
        .into_iter()
        .map(|joint| (destination.store(joint.send), joint.entries))
        .unzip();
    for (outcome, entries) in join_all(sends).await.into_iter().zip(entries) {
        match outcome {
            Ok(stored) => results.extend((entries.into_iter().zip(stored)).map(
                |((position, digests), stored)| {
                    (position, Ok(destination.accepted(stored, digests)))
                },
            )),
            Err(error) => results.extend(
                entries
                    .iter()
                    .map(|(position, _)| (*position, Err(error.clone()))),
            ),
        }
    }
    results.sort_by_key(|(position, _)| *position);
    batch::reply(ids, results.into_iter().map(|(_, result)| result).collect())
}
