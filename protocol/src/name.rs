//! Names of topics and groups: rules, reserved names, retry and dead-letter topics, namespaces (`TopicConfigManager`
//! of RocketMQ 4.9.8).
//!
//! The cluster name, the broker name and `<cluster>_REPLY_TOPIC` are also reserved, but only the broker knows them.

use std::borrow::Cow;

use sha2::{Digest, Sha256};

pub const RETRY_PREFIX: &str = "%RETRY%";
pub const DLQ_PREFIX: &str = "%DLQ%";
/// Prefix of a light message queue (LMQ), which points to another topic's messages.
pub const LMQ_PREFIX: &str = "%LMQ%";
/// Suffix of a cluster's reply topic, after the cluster name.
pub const REPLY_TOPIC_POSTFIX: &str = "REPLY_TOPIC";
/// Prefix of system groups. They need not be created, and never get a namespace.
pub const SYSTEM_GROUP_PREFIX: &str = "CID_RMQ_SYS_";
/// Prefix of reserved topics.
pub const SYSTEM_TOPIC_PREFIX: &str = "rmq_sys_";
/// Separates a namespace from the topic or group.
pub const NAMESPACE_SEPARATOR: char = '%';

/// The topic whose settings new topics get when they are created automatically.
pub const AUTO_CREATE_TOPIC: &str = "TBW102";
/// Topic in which delayed messages wait.
pub const SCHEDULE_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";
/// Topic of the benchmark tools.
pub const BENCHMARK_TOPIC: &str = "BenchmarkTest";
/// Topic in which half messages wait.
pub const TRANS_HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
/// Topic whose records mark half messages as finished.
pub const TRANS_OP_HALF_TOPIC: &str = "RMQ_SYS_TRANS_OP_HALF_TOPIC";
/// Topic of half messages whose transactions the broker has stopped checking.
pub const TRANS_CHECK_MAX_TIME_TOPIC: &str = "TRANS_CHECK_MAX_TIME_TOPIC";
/// Default topic of message traces.
pub const TRACE_TOPIC: &str = "RMQ_SYS_TRACE_TOPIC";
pub const SELF_TEST_TOPIC: &str = "SELF_TEST_TOPIC";
pub const OFFSET_MOVED_TOPIC: &str = "OFFSET_MOVED_EVENT";
/// Topic of a mini-MQ broker's journal. Clients can neither send to it nor read it.
pub const JOURNAL_TOPIC: &str = "rmq_sys_MINIMQ_JOURNAL";
/// Topic in which timed messages wait at a mini-MQ broker.
pub const TIMER_TOPIC: &str = "rmq_sys_MINIMQ_TIMER";

/// Topics that cannot be created, updated or deleted; see also [`SYSTEM_TOPIC_PREFIX`].
pub const SYSTEM_TOPICS: [&str; 9] = [
    AUTO_CREATE_TOPIC,
    SCHEDULE_TOPIC,
    BENCHMARK_TOPIC,
    TRANS_HALF_TOPIC,
    TRACE_TOPIC,
    TRANS_OP_HALF_TOPIC,
    TRANS_CHECK_MAX_TIME_TOPIC,
    SELF_TEST_TOPIC,
    OFFSET_MOVED_TOPIC,
];

/// Group of the admin tools.
pub const TOOLS_CONSUMER_GROUP: &str = "TOOLS_CONSUMER";
/// Group under which filter servers pull.
pub const FILTERSRV_CONSUMER_GROUP: &str = "FILTERSRV_CONSUMER";
/// Group that reads the transaction topics.
pub const TRANS_CONSUMER_GROUP: &str = "CID_RMQ_SYS_TRANS";
/// The groups that every broker has.
pub const BUILT_IN_GROUPS: [&str; 7] = [
    "TOOLS_CONSUMER",
    "FILTERSRV_CONSUMER",
    "SELF_TEST_C_GROUP",
    "CID_ONS-HTTP-PROXY",
    "CID_ONSAPI_PULL",
    "CID_ONSAPI_PERMISSION",
    "CID_ONSAPI_OWNER",
];
pub const DEFAULT_CONSUMER_GROUP: &str = "DEFAULT_CONSUMER";
pub const DEFAULT_PRODUCER_GROUP: &str = "DEFAULT_PRODUCER";
/// Producer group of a client's internal messages.
pub const CLIENT_INNER_PRODUCER_GROUP: &str = "CLIENT_INNER_PRODUCER";

/// Longest topic, in characters.
pub const MAX_TOPIC_LEN: usize = 127;
/// Longest group, in characters.
pub const MAX_GROUP_LEN: usize = 255;

/// Why a broker refuses a topic name. The error's text is sent in the answer, with the code `SYSTEM_ERROR`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicNameError {
    /// Empty or only white space.
    #[error("The specified topic is blank.")]
    Blank,
    /// A character other than ASCII letters, digits, `%`, `|`, `_` and `-`.
    #[error("The specified topic contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$")]
    IllegalCharacters,
    /// More than [`MAX_TOPIC_LEN`] characters.
    #[error("The specified topic is longer than topic max length.")]
    TooLong,
}

/// Why the client library rejects a topic or group name that the application has given.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientNameError {
    /// The topic is empty or only white space.
    #[error("The specified topic is blank")]
    TopicBlank,
    /// The topic holds a character that names may not have.
    #[error(
        "The specified topic[{topic}] contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$"
    )]
    TopicIllegalCharacters {
        /// The name.
        topic: String,
    },
    /// The topic has more than `MAX_TOPIC_LEN` characters.
    #[error("The specified topic is longer than topic max length {MAX_TOPIC_LEN}.")]
    TopicTooLong,
    /// Clients may not send to this topic.
    #[error("Sending message to topic[{topic}] is forbidden.")]
    SendForbidden {
        /// The name.
        topic: String,
    },
    /// The group is empty or only white space.
    #[error("the specified group is blank")]
    GroupBlank,
    /// The group holds a character that names may not have.
    #[error(
        "the specified group[{group}] contains illegal characters, allowing only ^[%|a-zA-Z0-9_-]+$"
    )]
    GroupIllegalCharacters {
        /// The name.
        group: String,
    },
    /// The group has more than `MAX_GROUP_LEN` characters.
    #[error("the specified group is longer than group max length {MAX_GROUP_LEN}.")]
    GroupTooLong,
}

/// The broker's check of a topic name.
pub fn validate_topic(topic: &str) -> Result<(), TopicNameError> {
    if is_blank(topic) {
        Err(TopicNameError::Blank)
    } else if !has_valid_characters(topic) {
        Err(TopicNameError::IllegalCharacters)
    } else if topic.len() > MAX_TOPIC_LEN {
        Err(TopicNameError::TooLong)
    } else {
        Ok(())
    }
}

/// A client's check of a topic, before it is used.
pub fn check_topic(topic: &str) -> Result<(), ClientNameError> {
    validate_topic(topic).map_err(|error| match error {
        TopicNameError::Blank => ClientNameError::TopicBlank,
        TopicNameError::IllegalCharacters => ClientNameError::TopicIllegalCharacters {
            topic: topic.to_owned(),
        },
        TopicNameError::TooLong => ClientNameError::TopicTooLong,
    })
}

/// A client's check that it may send to a topic.
pub fn check_send_allowed(topic: &str) -> Result<(), ClientNameError> {
    if is_send_forbidden(topic) {
        return Err(ClientNameError::SendForbidden {
            topic: topic.to_owned(),
        });
    }
    Ok(())
}

/// A client's check of a group, before it is used.
pub fn check_group(group: &str) -> Result<(), ClientNameError> {
    if is_blank(group) {
        Err(ClientNameError::GroupBlank)
    } else if !has_valid_characters(group) {
        Err(ClientNameError::GroupIllegalCharacters {
            group: group.to_owned(),
        })
    } else if group.len() > MAX_GROUP_LEN {
        Err(ClientNameError::GroupTooLong)
    } else {
        Ok(())
    }
}

/// Whether a text is empty or consists only of what Java considers white space.
#[must_use]
pub fn is_blank(text: &str) -> bool {
    text.chars().all(|character| match character {
        '\t'..='\r' | '\u{1C}'..='\u{1F}' => true,
        // Java does not count "next line" and the no-break spaces as white space.
        '\u{85}' | '\u{A0}' | '\u{2007}' | '\u{202F}' => false,
        other => other.is_whitespace(),
    })
}

fn has_valid_characters(name: &str) -> bool {
    name.bytes().all(
        |byte| matches!(byte, b'%' | b'|' | b'-' | b'_' | b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z'),
    )
}

/// Whether a topic is reserved. Reserved topics cannot be created, updated or deleted, and have no namespace.
#[must_use]
pub fn is_system_topic(topic: &str) -> bool {
    SYSTEM_TOPICS.contains(&topic) || topic.starts_with(SYSTEM_TOPIC_PREFIX)
}

/// The remark of the `SYSTEM_ERROR` answer to a request that would change a reserved topic.
#[must_use]
pub fn system_topic_remark(topic: &str) -> String {
    format!("The topic[{topic}] is conflict with system topic.")
}

/// Whether clients may not send to a topic.
#[must_use]
pub fn is_send_forbidden(topic: &str) -> bool {
    matches!(
        topic,
        SCHEDULE_TOPIC
            | TRANS_HALF_TOPIC
            | TRANS_OP_HALF_TOPIC
            | TRANS_CHECK_MAX_TIME_TOPIC
            | SELF_TEST_TOPIC
            | OFFSET_MOVED_TOPIC
            | JOURNAL_TOPIC
            | TIMER_TOPIC
    )
}

/// The remark of the `NO_PERMISSION` answer to a send to a forbidden topic.
#[must_use]
pub fn send_forbidden_remark(topic: &str) -> String {
    format!("Sending message to topic[{topic}] is forbidden.")
}

/// Whether a consumer group belongs to the system.
#[must_use]
pub fn is_system_group(group: &str) -> bool {
    group.starts_with(SYSTEM_GROUP_PREFIX)
}

/// The name of a group's retry topic.
#[must_use]
pub fn retry_topic(group: &str) -> String {
    topic_of_group(RETRY_PREFIX, group)
}

/// The name of a group's dead-letter topic.
#[must_use]
pub fn dlq_topic(group: &str) -> String {
    topic_of_group(DLQ_PREFIX, group)
}

/// Joins prefix and group. If the result is too long for a topic, uses the group's first 100 bytes and a hash of its
/// whole name. Brokers refuse new groups with such long names, but an existing store may have one.
fn topic_of_group(prefix: &str, group: &str) -> String {
    if prefix.len() + group.len() <= MAX_TOPIC_LEN {
        return format!("{prefix}{group}");
    }
    let start = &group[..group.floor_char_boundary(100)];
    format!("{prefix}{start}_{:.16x}", Sha256::digest(group))
}

/// The topic of replies in a cluster.
#[must_use]
pub fn reply_topic(cluster: &str) -> String {
    format!("{cluster}_{REPLY_TOPIC_POSTFIX}")
}

/// The group of a retry topic; `None` for any other topic.
#[must_use]
pub fn group_of_retry_topic(topic: &str) -> Option<&str> {
    topic.strip_prefix(RETRY_PREFIX)
}

/// The group of a dead-letter topic; `None` for any other topic.
#[must_use]
pub fn group_of_dlq_topic(topic: &str) -> Option<&str> {
    topic.strip_prefix(DLQ_PREFIX)
}

/// Adds a namespace to a topic or group, unless it belongs to the system or already has this namespace. `A` in
/// namespace `N` becomes `N%A`, and `%RETRY%A` becomes `%RETRY%N%A`.
#[must_use]
pub fn with_namespace<'a>(resource: &'a str, namespace: &str) -> Cow<'a, str> {
    if namespace.is_empty() || resource.is_empty() || is_system_resource(resource) {
        return resource.into();
    }
    let (prefix, name) = split_prefix(resource);
    if has_namespace(name, namespace) {
        return resource.into();
    }
    format!("{prefix}{namespace}{NAMESPACE_SEPARATOR}{name}").into()
}

/// Removes any namespace from a topic or group.
#[must_use]
pub fn without_any_namespace(resource: &str) -> Cow<'_, str> {
    if is_system_resource(resource) {
        return resource.into();
    }
    let (prefix, name) = split_prefix(resource);
    match split_namespace(name) {
        Some((_, name)) if prefix.is_empty() => name.into(),
        Some((_, name)) => format!("{prefix}{name}").into(),
        None => resource.into(),
    }
}

/// Removes this namespace from a topic or group. Keeps any other one.
#[must_use]
pub fn without_namespace<'a>(resource: &'a str, namespace: &str) -> Cow<'a, str> {
    if namespace.is_empty() || !has_namespace(split_prefix(resource).1, namespace) {
        return resource.into();
    }
    without_any_namespace(resource)
}

/// The namespace of a topic or group; empty if there is none.
#[must_use]
pub fn namespace_of(resource: &str) -> &str {
    if is_system_resource(resource) {
        return "";
    }
    split_namespace(split_prefix(resource).1).map_or("", |(namespace, _)| namespace)
}

fn is_system_resource(resource: &str) -> bool {
    is_system_topic(resource) || is_system_group(resource)
}

/// Splits off a `%RETRY%` or `%DLQ%` at the start.
fn split_prefix(resource: &str) -> (&str, &str) {
    for prefix in [RETRY_PREFIX, DLQ_PREFIX] {
        if let Some(name) = resource.strip_prefix(prefix) {
            return (prefix, name);
        }
    }
    ("", resource)
}

fn split_namespace(name: &str) -> Option<(&str, &str)> {
    name.split_once(NAMESPACE_SEPARATOR)
        .filter(|(namespace, _)| !namespace.is_empty())
}

fn has_namespace(name: &str, namespace: &str) -> bool {
    name.strip_prefix(namespace)
        .is_some_and(|rest| rest.starts_with(NAMESPACE_SEPARATOR))
}
