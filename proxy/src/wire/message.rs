//! Validates gRPC messages, and converts between them and the broker's format, so that SDKs and classic clients can
//! read each other's messages.

use std::borrow::Cow;
use std::io::Read;
use std::net::SocketAddr;

use bytes::Bytes;
use minimq_common::clock::Clock;
use minimq_protocol::message::properties::{PropertiesBuf, name as property, priority_of};
use minimq_protocol::message::sys_flag::message as flag;
use minimq_protocol::message::timer;
use minimq_protocol::{CompressionError, CompressionType, MessageView, hex, name};
use sha1::{Digest as _, Sha1};

use crate::wire::memory::RequestCharge;
use crate::wire::requests::{fields, malformed_request};
use crate::wire::resource::{added_namespace, requested_name};
use crate::wire::status::{Refusal, Result, code};
use crate::wire::{
    DIGEST_SHA1, DeadLetterQueue, Digest, ENCODING_GZIP, ENCODING_IDENTITY, Message, Property,
    Resource, SystemProperties, Time, message_type,
};

const BORN_HOST: &str = "__BORNHOST";
const BORN_TIMESTAMP: &str = "BORN_TIMESTAMP";
const TRACE_CONTEXT: &str = "TRACE_CONTEXT";
/// Lists the names of the user properties whose values are empty, because a stored property cannot have an empty value.
const EMPTY_PROPERTIES: &str = "__EMPTY_PROPERTIES";
/// Separates the names in `EMPTY_PROPERTIES`. It cannot occur in a name, since control characters are refused.
const NAME_LIST_SEPARATOR: &str = "\t";
/// The property names that are reserved in addition to those of RocketMQ 4.x and of timers. Each name is either
/// reserved by RocketMQ 5.5, or stores a field of the gRPC message.
const RESERVED: [&str; 19] = [
    EMPTY_PROPERTIES,
    BORN_HOST,
    BORN_TIMESTAMP,
    TRACE_CONTEXT,
    property::SHARDING_KEY,
    property::TRAN_PREPARED_QUEUE_OFFSET,
    "POP_CK",
    "POP_CK_OFFSET",
    "1ST_POP_TIME",
    "DUP_INFO",
    "EXTEND_UNIQ_INFO",
    "TIMER_DEL_UNIQKEY",
    "TIMER_DELAY_LEVEL",
    "DLQ_ORIGIN_TOPIC",
    "DLQ_ORIGIN_MESSAGE_ID",
    "__CRC32#",
    "ORIGIN_GROUP",
    property::PRIORITY,
    "__LITE_TOPIC",
];

// These limits are those of RocketMQ's proxy.
const MAX_PROPERTIES: usize = 128;
const MAX_PROPERTY_BYTES: usize = 16_384;
pub(crate) const MAX_MESSAGE_GROUP_BYTES: usize = 63;
const MAX_FIRST_TRANSACTION_CHECK_DELAY_MS: i64 = 3_600_000;
/// The limit for a message id, a host name and a trace context.
const MAX_TEXT_BYTES: usize = 1024;
/// The protobuf field number of `Message::body`.
const BODY_FIELD: u32 = 4;
/// An upper bound on the encoded size of a valid message without its body.
const MAX_NON_BODY_BYTES: usize = 128 << 10;
/// A stored body may decompress to at most the size of a remoting frame.
const MAX_DECOMPRESSED_BYTES: usize = 16 << 20;

pub(crate) fn is_reserved(name: &str) -> bool {
    property::RESERVED.contains(&name) || RESERVED.contains(&name) || timer::is_timer_property(name)
}

/// A message in the form of a remoting send.
pub(crate) struct ValidatedMessage {
    pub(crate) id: String,
    pub(crate) message_type: i32,
    pub(crate) message_group: Option<String>,
    pub(crate) born_ms: i64,
    pub(crate) sys_flag: i32,
    pub(crate) properties: PropertiesBuf,
    pub(crate) body: Bytes,
}

fn require(holds: bool, code: i32, reason: &str) -> Result<()> {
    if holds {
        Ok(())
    } else {
        Err(Refusal::new(code, reason))
    }
}

/// Control characters are refused, because stored properties use them as separators.
fn is_valid_property_text(text: &str) -> bool {
    !name::is_blank(text) && !text.contains(char::is_control)
}

fn non_empty(text: &Option<String>) -> Option<&str> {
    text.as_deref().filter(|text| !text.is_empty())
}

/// Fields other than the body take far more memory decoded than encoded, so their size is checked before decoding.
pub(crate) fn decode(encoded: Bytes) -> Result<Message> {
    let non_body_fields = || fields(&encoded).filter(|(number, _)| *number != BODY_FIELD);
    require(
        encoded.len() <= MAX_NON_BODY_BYTES
            || non_body_fields().map(|(_, len)| len).sum::<usize>() <= MAX_NON_BODY_BYTES,
        code::MESSAGE_PROPERTIES_TOO_LARGE,
        "a message has at most 128 KiB beside its body, and 16,384 bytes of properties, tag and keys",
    )?;
    prost::Message::decode(encoded).map_err(malformed_request)
}

/// `charge` already covers the encoded bytes. This function adds the size of a `ValidatedMessage`, and the body's
/// growth by decompression.
pub(crate) fn validate(
    topic: &str,
    message: Message,
    max_body_bytes: usize,
    charge: &mut RequestCharge,
) -> Result<ValidatedMessage> {
    let system = message.system_properties.unwrap_or_default();
    let compressed_len = message.body.len();
    let body = plain_body(message.body, system.body_encoding, max_body_bytes)?;
    charge.add(size_of::<ValidatedMessage>() + body.len().saturating_sub(compressed_len))?;
    check_properties(&message.user_properties, &system)?;
    let message_type = validated_message_type(&system)?;
    let born_ms = system
        .born_timestamp
        .as_ref()
        .map_or_else(|| Clock::system().now_ms(), Time::ms);
    let mut properties = PropertiesBuf::new();
    let mut empty_property_names = Vec::new();
    for Property { key, value } in &message.user_properties {
        if value.is_empty() {
            empty_property_names.push(key.as_str());
        } else {
            properties.push(key, value);
        }
    }
    if !empty_property_names.is_empty() {
        properties.push(
            EMPTY_PROPERTIES,
            &empty_property_names.join(NAME_LIST_SEPARATOR),
        );
    }
    let keys = system.keys.join(" ");
    let born_text = born_ms.to_string();
    let due_text = system
        .delivery_timestamp
        .as_ref()
        .map(|due| due.ms().to_string());
    let priority = system
        .priority
        .filter(|_| message_type == message_type::PRIORITY)
        .map(|priority| priority.to_string());
    let is_transactional = message_type == message_type::TRANSACTION;
    let first_check_delay = system
        .transaction_recovery
        .filter(|_| is_transactional)
        .map(|time| time.seconds.to_string());
    for (name, value) in [
        (property::TAGS, system.tag.as_deref()),
        (property::KEYS, Some(&keys)),
        (property::UNIQ_KEY, Some(&system.message_id)),
        (property::SHARDING_KEY, system.message_group.as_deref()),
        (property::TIMER_DELIVER_MS, due_text.as_deref()),
        (property::PRIORITY, priority.as_deref()),
        (TRACE_CONTEXT, system.trace_context.as_deref()),
        (BORN_HOST, Some(&system.born_host)),
        (BORN_TIMESTAMP, Some(&born_text)),
        (property::TRAN_MSG, is_transactional.then_some("true")),
        (
            property::CHECK_IMMUNITY_TIME_IN_SECONDS,
            first_check_delay.as_deref(),
        ),
        // SDK producers have no group, so the topic's name serves as one.
        (property::PGROUP, is_transactional.then_some(topic)),
    ] {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            properties.push(name, value);
        }
    }
    Ok(ValidatedMessage {
        id: system.message_id,
        message_type,
        message_group: system.message_group.filter(|group| !group.is_empty()),
        born_ms,
        sys_flag: if is_transactional {
            flag::TRANSACTION_PREPARED
        } else {
            0
        },
        properties,
        body,
    })
}

/// Decompresses a body and checks its size. Bodies are stored uncompressed, because remoting clients cannot read gzip.
fn plain_body(body: Bytes, encoding: i32, max_len: usize) -> Result<Bytes> {
    let damaged = |error: &dyn std::fmt::Display| {
        Refusal::new(
            code::MESSAGE_CORRUPTED,
            format!("the body is marked as GZIP, but cannot be unpacked: {error}"),
        )
    };
    let too_large = || {
        let reason = format!("the body has more than {max_len} bytes (maxMessageSize)");
        Refusal::new(code::MESSAGE_BODY_TOO_LARGE, reason)
    };
    // Converting to a boxed slice frees the spare capacity, which the memory accounting would miss.
    let body = match (encoding, &*body) {
        // These two bytes are gzip's magic number.
        (ENCODING_GZIP, compressed @ [0x1F, 0x8B, ..]) => {
            let mut plain = Vec::new();
            let decoder = flate2::read::MultiGzDecoder::new(compressed);
            decoder
                .take(max_len as u64 + 1)
                .read_to_end(&mut plain)
                .map_err(|error| damaged(&error))?;
            plain.into_boxed_slice().into()
        }
        // The C++ SDK labels zlib data as GZIP.
        (ENCODING_GZIP, compressed) => {
            match CompressionType::Zlib.decompress(compressed, max_len) {
                Ok(plain) => plain.into_boxed_slice().into(),
                Err(CompressionError::TooLarge { .. }) => return Err(too_large()),
                Err(error) => return Err(damaged(&error)),
            }
        }
        _ => body,
    };
    if body.len() > max_len {
        return Err(too_large());
    }
    Ok(body)
}

fn check_properties(user: &[Property], system: &SystemProperties) -> Result<()> {
    require(
        user.len() <= MAX_PROPERTIES,
        code::MESSAGE_PROPERTIES_TOO_LARGE,
        "a message has at most 128 properties",
    )?;
    for Property { key, value } in user {
        let reason = if is_reserved(key) {
            "has a reserved name: choose another one"
        } else if !is_valid_property_text(key) || value.contains(char::is_control) {
            "needs a name, and must have no control character in its name or value"
        } else {
            continue;
        };
        return Err(Refusal::new(
            code::ILLEGAL_MESSAGE_PROPERTY_KEY,
            format!(
                "the property \"{:.64}\" {reason}",
                key.escape_debug().to_string()
            ),
        ));
    }
    let tag = non_empty(&system.tag);
    require(
        tag.is_none_or(|tag| is_valid_property_text(tag) && !tag.contains('|')),
        code::ILLEGAL_MESSAGE_TAG,
        "a tag must not be blank, or have | or a control character",
    )?;
    require(
        system
            .keys
            .iter()
            .all(|key| key.is_empty() || is_valid_property_text(key)),
        code::ILLEGAL_MESSAGE_KEY,
        "a key must not be blank, or have a control character",
    )?;
    let lengths = user
        .iter()
        .map(|pair| pair.key.len() + pair.value.len())
        .chain(system.keys.iter().map(|key| key.len().max(1)));
    require(
        lengths.sum::<usize>() + tag.map_or(0, str::len) <= MAX_PROPERTY_BYTES,
        code::MESSAGE_PROPERTIES_TOO_LARGE,
        "properties, tag and keys have at most 16,384 bytes together",
    )?;
    let fits = |text: &str| text.len() <= MAX_TEXT_BYTES && !text.contains(char::is_control);
    require(
        fits(&system.message_id)
            && is_valid_property_text(&system.message_id)
            && !system.message_id.contains(' '),
        code::ILLEGAL_MESSAGE_ID,
        "a message needs an id of up to 1,024 bytes, without spaces and control characters",
    )?;
    require(
        fits(&system.born_host) && non_empty(&system.trace_context).is_none_or(fits),
        code::BAD_REQUEST,
        "born host and trace context have up to 1,024 bytes, without control characters",
    )?;
    require(
        system
            .transaction_recovery
            .as_ref()
            .is_none_or(|time| (0..=MAX_FIRST_TRANSACTION_CHECK_DELAY_MS).contains(&time.ms())),
        code::BAD_REQUEST,
        "the first check of a transaction can be put off by at most 1 hour",
    )?;
    require(
        non_empty(&system.message_group).is_none_or(|group| {
            is_valid_property_text(group) && group.len() <= MAX_MESSAGE_GROUP_BYTES
        }),
        code::ILLEGAL_MESSAGE_GROUP,
        "a message group has up to 63 bytes, is not blank, and has no control character",
    )
}

/// Only `TRANSACTION` is taken from the declared type. The other types follow from the fields that are set.
fn validated_message_type(system: &SystemProperties) -> Result<i32> {
    // Type 0 means "unspecified". Type 5, between `TRANSACTION` and `PRIORITY`, is for RocketMQ's lite topics.
    require(
        matches!(
            system.message_type,
            0..=message_type::TRANSACTION | message_type::PRIORITY
        ) && non_empty(&system.lite_topic).is_none(),
        code::MESSAGE_PROPERTY_CONFLICT_WITH_TYPE,
        "mini-MQ has no lite topics",
    )?;
    let kind = infer_message_type(
        system.message_type == message_type::TRANSACTION,
        system.delivery_timestamp.is_some(),
        non_empty(&system.message_group).is_some(),
    );
    // A negative priority counts as none.
    if system.priority.is_none_or(|priority| priority < 0) {
        return Ok(kind);
    }
    require(
        kind == message_type::NORMAL,
        code::MESSAGE_PROPERTY_CONFLICT_WITH_TYPE,
        "a message with a priority can have no delivery time, message group or transaction",
    )?;
    Ok(message_type::PRIORITY)
}

fn infer_message_type(is_transactional: bool, is_timed: bool, has_group: bool) -> i32 {
    if is_transactional {
        message_type::TRANSACTION
    } else if is_timed {
        message_type::DELAY
    } else if has_group {
        message_type::FIFO
    } else {
        message_type::NORMAL
    }
}

/// Caches the formatted address of the last store host. Formatting is slow, and the records of one answer mostly have
/// the same host.
#[derive(Default)]
pub(crate) struct HostTextCache(Option<(SocketAddr, String)>);

impl HostTextCache {
    fn format(&mut self, host: SocketAddr) -> String {
        self.0.take_if(|(known, _)| *known != host);
        let (_, text) = self.0.get_or_insert_with(|| (host, host.to_string()));
        text.clone()
    }
}

/// Converts a stored record to a gRPC message. Decompresses the body, as the SDKs share no compression format.
pub(crate) fn from_record(
    record: &MessageView,
    topic: &Option<Resource>,
    host_text: &mut HostTextCache,
) -> std::result::Result<Message, CompressionError> {
    let body = match record.plain_body(MAX_DECOMPRESSED_BYTES)? {
        Cow::Borrowed(_) => record.body_bytes(),
        Cow::Owned(plain) => plain.into(),
    };
    let mut system = SystemProperties {
        body_digest: Some(Digest {
            kind: DIGEST_SHA1,
            checksum: hex::encode(&Sha1::digest(&body)),
        }),
        body_encoding: ENCODING_IDENTITY,
        born_timestamp: Some(Time::of_ms(record.born_timestamp())),
        store_timestamp: Some(Time::of_ms(record.store_timestamp())),
        store_host: host_text.format(record.store_host()),
        queue_id: record.queue_id(),
        queue_offset: Some(record.queue_offset()),
        delivery_attempt: Some(record.reconsume_times().max(0).saturating_add(1)),
        ..Default::default()
    };
    let mut user_properties = Vec::new();
    let mut is_transactional = false;
    let mut is_delayed = false;
    let mut original_topic = None;
    let mut empty_property_names = Cow::default();
    for (name, value) in record.properties().iter_lossy() {
        match &*name {
            property::TAGS => system.tag = Some(value.into()),
            property::KEYS => {
                system.keys = value
                    .split(' ')
                    .filter(|key| !key.is_empty())
                    .map(str::to_owned)
                    .collect()
            }
            property::UNIQ_KEY => system.message_id = value.into(),
            property::SHARDING_KEY => system.message_group = Some(value.into()),
            property::PRIORITY => system.priority = priority_of(&value),
            property::TRAN_MSG => is_transactional = value == "true",
            property::DELAY => is_delayed = value != "0",
            property::RETRY_TOPIC => original_topic = Some(value),
            // `TIMER_DELIVER_MS` is the time that the producer requested. The broker appends `TIMER_OUT_MS`, the time
            // that it scheduled, even for a relative delay. `TIMER_OUT_MS` comes later in the list, so it wins.
            property::TIMER_DELIVER_MS | property::TIMER_OUT_MS => {
                system.delivery_timestamp = value.parse().ok().map(Time::of_ms)
            }
            TRACE_CONTEXT => system.trace_context = Some(value.into()),
            BORN_HOST => system.born_host = value.into(),
            EMPTY_PROPERTIES => empty_property_names = value,
            other if is_reserved(other) => {}
            _ => user_properties.push(Property {
                key: name.into(),
                value: value.into(),
            }),
        }
    }
    add_empty_properties(&empty_property_names, &mut user_properties);
    let namespace = added_namespace(requested_name(topic), record.topic());
    if system.message_id.is_empty() {
        system.message_id = record.message_id().to_string();
    }
    if system.born_host.is_empty() {
        system.born_host = record.born_host().ip().to_string();
    }
    system.message_type = if system.priority.is_some() {
        message_type::PRIORITY
    } else {
        infer_message_type(
            is_transactional,
            is_delayed || system.delivery_timestamp.is_some(),
            system.message_group.is_some(),
        )
    };
    system.dead_letter_queue = original_topic
        .filter(|_| record.topic().starts_with(name::DLQ_PREFIX))
        .map(|topic| DeadLetterQueue {
            topic: name::without_namespace(&topic, namespace).into(),
            message_id: system.message_id.clone(),
        });
    Ok(Message {
        topic: topic.clone(),
        user_properties,
        system_properties: Some(system),
        body,
    })
}

/// Restores the empty-valued properties named in `list`. Skips names that are invalid or already have a value, because
/// a remoting client may have written the list itself, or set a value later.
fn add_empty_properties(list: &str, properties: &mut Vec<Property>) {
    for key in list.split(NAME_LIST_SEPARATOR).take(MAX_PROPERTIES) {
        if is_valid_property_text(key)
            && !is_reserved(key)
            && properties.iter().all(|known| known.key != key)
        {
            properties.push(Property {
                key: key.to_owned(),
                value: String::new(),
            });
        }
    }
}
