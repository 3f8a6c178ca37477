//! Checks a send's queue, size and message type. RocketMQ makes these checks in its gRPC proxy. Here the broker makes
//! them, because the proxy's cached topic settings may be stale.

use minimq_protocol::body::TopicConfig;
use minimq_protocol::code::response;
use minimq_protocol::header::{SendMessageRequest, is_true};
use minimq_protocol::message::batch;
use minimq_protocol::message::properties::{Properties, name as property};
use minimq_protocol::message::timer::WISHES as TIMER_PROPERTY_NAMES;
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{name, perm};

use crate::base::Refusal;

/// Refuses a queue that the topic's route does not offer.
pub(super) fn check_queue(topic: &TopicConfig, queue_id: i32) -> Result<(), Refusal> {
    if perm::is_writable(topic.perm) && queue_id < topic.write_queue_nums {
        return Ok(());
    }
    let topic = &topic.topic_name;
    let why = format!(
        "topic {topic} has no writable queue {queue_id}: see `mqadmin topic describe {topic}`"
    );
    Err(Refusal::new(response::NO_PERMISSION, why).with_kind(RefusalKind::StaleRoute))
}

/// Checks the size limit for a gRPC client. Only message bodies count, because the client cannot know how much the
/// proxy adds to each message.
pub(super) fn check_bodies(is_batch: bool, body: &[u8], limit: usize) -> Result<(), Refusal> {
    let lengths = batch::records(body)
        .map_while(Result::ok)
        .map(|record| record.body.len());
    if body.len() <= limit || is_batch && lengths.sum::<usize>() <= limit {
        return Ok(());
    }
    let why = format!(
        "the bodies of one send have at most {limit} bytes together (maxMessageSize of the broker)"
    );
    Err(Refusal::new(response::MESSAGE_ILLEGAL, why).with_kind(RefusalKind::BodyTooLarge))
}

/// Refuses a send unless each of its messages has the type `required`, the value of the topic's attribute
/// `message.type`.
pub(super) fn check_type(
    required: &str,
    header: &SendMessageRequest<'_>,
    body: &[u8],
) -> Result<(), Refusal> {
    let topic = header.topic;
    // Retry and dead-letter topics accept every type, because consumers send failed messages there with their original
    // properties.
    let is_retry_or_dlq_topic =
        topic.starts_with(name::RETRY_PREFIX) || topic.starts_with(name::DLQ_PREFIX);
    if is_retry_or_dlq_topic || ["MIXED", "UNSPECIFIED"].contains(&required) {
        return Ok(());
    }
    let header_type =
        MessageType::from_properties(Properties::new(header.properties.unwrap_or_default()));
    let is_wrong = |found: &MessageType| found.name() != required;
    let wrong_type = if header.batch {
        batch::records(body)
            .map_while(Result::ok)
            .map(|record| {
                MessageType::from_properties(Properties::from_bytes(record.properties))
                    .max(header_type)
            })
            .find(is_wrong)
    } else {
        Some(header_type).filter(is_wrong)
    };
    let Some(wrong_type) = wrong_type else {
        return Ok(());
    };
    let why = format!(
        "topic {topic} takes only messages of type {required}, not {}: use another topic, or `mqadmin topic alter \
         {topic} --set message.type=MIXED`",
        wrong_type.name()
    );
    Err(Refusal::new(response::MESSAGE_ILLEGAL, why).with_kind(RefusalKind::WrongMessageType))
}

/// The types that a topic's `message.type` can require, in ascending precedence. A message with the properties of
/// several types has the highest of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MessageType {
    Normal,
    Priority,
    Fifo,
    Delay,
    Transaction,
}

impl MessageType {
    fn from_properties(properties: Properties<'_>) -> Self {
        let is_at_least = |value: &str, min| value.parse::<i32>().is_ok_and(|number| number >= min);
        let types = properties.iter().map(|(name, value)| match name {
            property::TRAN_MSG if is_true(value.as_bytes()) => Self::Transaction,
            property::DELAY if is_at_least(value, 1) => Self::Delay,
            _ if TIMER_PROPERTY_NAMES.contains(&name) => Self::Delay,
            property::SHARDING_KEY => Self::Fifo,
            property::PRIORITY if is_at_least(value, 0) => Self::Priority,
            _ => Self::Normal,
        });
        types.max().unwrap_or(Self::Normal)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Normal => "NORMAL",
            Self::Priority => "PRIORITY",
            Self::Fifo => "FIFO",
            Self::Delay => "DELAY",
            Self::Transaction => "TRANSACTION",
        }
    }
}
