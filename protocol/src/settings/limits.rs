//! Validates the settings of topics and consumer groups. Brokers and admin tools share these rules.

use super::attributes::{DEDUP_WINDOW, SEND_BYTES, SEND_RATE};
use crate::body::{RetryPolicy, SubscriptionGroupConfig, TopicConfig};
use crate::{name, perm};

/// The maximum number of queues of one topic at one broker, because many requests iterate over all of them.
pub const MAX_QUEUES: i32 = 16_384;
/// The maximum size of a group's settings as JSON. A request that carries a list of groups may be very large. Without
/// this limit, one group could fill it, and be too large for the broker to read back from its journal.
const MAX_GROUP_LEN: usize = 32 * 1024;

#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum SettingError {
    #[error("{key} is {count}, a topic has 0 to {MAX_QUEUES} queues")]
    QueueCount { key: &'static str, count: i32 },
    #[error("{key} is {value}, it must be at least {min}")]
    TooSmall {
        key: &'static str,
        value: i64,
        min: i64,
    },
    #[error("perm is {0}, it must be from 0 to 7: the sum of 4 (read), 2 (write) and 1 (inherit)")]
    Permission(i32),
    #[error(
        "topicSysFlag is {0}, it must be from 0 to 3: the sum of 1 (unit) and 2 (unit subscription)"
    )]
    SysFlag(i32),
    #[error("topic {0} cannot have dedup.window: retries and dead letters are never repeats")]
    DedupOnRetryTopic(String),
    #[error(
        "topic {topic} cannot have the attribute {key}, because retries and dead letters are never limited: give its \
         group a consume.rate"
    )]
    QuotaOnRetryTopic { topic: String, key: &'static str },
    #[error("the body is not a consumer group: groupName is missing")]
    NoGroupName,
    #[error("the settings of a group have {0} bytes, at most {MAX_GROUP_LEN} are allowed")]
    GroupTooLarge(usize),
    #[error("groupRetryPolicy: type is {0}, it must be CUSTOMIZED or EXPONENTIAL")]
    PolicyType(String),
    #[error("groupRetryPolicy: next must list at least one pause, and none below 0")]
    PolicyDelays,
    #[error("groupRetryPolicy: {key} is {value}, it must be at least {min}")]
    PolicyNumber {
        key: &'static str,
        value: i64,
        min: i64,
    },
}

impl SettingError {
    /// The setting that is wrong.
    pub fn key(&self) -> &'static str {
        match self {
            Self::QueueCount { key, .. } | Self::TooSmall { key, .. } => key,
            Self::Permission(_) => "perm",
            Self::SysFlag(_) => "topicSysFlag",
            Self::DedupOnRetryTopic(_) | Self::QuotaOnRetryTopic { .. } => "attributes",
            Self::NoGroupName => "groupName",
            Self::GroupTooLarge(_)
            | Self::PolicyType(_)
            | Self::PolicyDelays
            | Self::PolicyNumber { .. } => "groupRetryPolicy",
        }
    }
}

fn check_queues(key: &'static str, count: i32) -> Result<(), SettingError> {
    match count {
        0..=MAX_QUEUES => Ok(()),
        _ => Err(SettingError::QueueCount { key, count }),
    }
}

/// Validates a topic from a create or update request. Its attributes are edits: `+key` sets one, and `-key` removes
/// one.
pub fn check_topic(topic: &TopicConfig) -> Result<(), SettingError> {
    check_queues("readQueueNums", topic.read_queue_nums)?;
    check_queues("writeQueueNums", topic.write_queue_nums)?;
    if !perm::is_valid(topic.perm) {
        return Err(SettingError::Permission(topic.perm));
    }
    if !(0..=3).contains(&topic.topic_sys_flag) {
        return Err(SettingError::SysFlag(topic.topic_sys_flag));
    }
    let name = &topic.topic_name;
    if let Some(changes) = &topic.attributes
        && (name.starts_with(name::RETRY_PREFIX) || name.starts_with(name::DLQ_PREFIX))
    {
        let is_set = |key: &&str| changes.contains_key(&format!("+{key}"));
        if is_set(&DEDUP_WINDOW.key) {
            return Err(SettingError::DedupOnRetryTopic(name.clone()));
        }
        if let Some(key) = [SEND_RATE.key, SEND_BYTES.key].into_iter().find(is_set) {
            return Err(SettingError::QuotaOnRetryTopic {
                topic: name.clone(),
                key,
            });
        }
    }
    Ok(())
}

/// Checks a group, apart from its attributes.
pub fn check_group(group: &SubscriptionGroupConfig) -> Result<(), SettingError> {
    if group.group_name.is_empty() {
        return Err(SettingError::NoGroupName);
    }
    check_queues("retryQueueNums", group.retry_queue_nums)?;
    for (key, value) in [
        ("retryMaxTimes", i64::from(group.retry_max_times)),
        ("brokerId", group.broker_id),
        (
            "whichBrokerWhenConsumeSlowly",
            group.which_broker_when_consume_slowly,
        ),
    ] {
        if value < 0 {
            return Err(SettingError::TooSmall { key, value, min: 0 });
        }
    }
    let len = group.to_wire().len();
    if len > MAX_GROUP_LEN {
        return Err(SettingError::GroupTooLarge(len));
    }
    group
        .group_retry_policy
        .as_ref()
        .map_or(Ok(()), check_policy)
}

fn check_policy(policy: &RetryPolicy) -> Result<(), SettingError> {
    if let Some(kind) = &policy.kind
        && !["CUSTOMIZED", "EXPONENTIAL"].contains(&kind.as_str())
    {
        return Err(SettingError::PolicyType(kind.clone()));
    }
    let delays = policy
        .customized
        .as_ref()
        .and_then(|listed| listed.next.as_ref());
    if delays.is_some_and(|delays| delays.is_empty() || delays.iter().any(|ms| *ms < 0)) {
        return Err(SettingError::PolicyDelays);
    }
    let exponential = policy.exponential.clone().unwrap_or_default();
    for (key, value, min) in [
        ("initial", exponential.initial, 0),
        ("max", exponential.max, 0),
        ("multiplier", exponential.multiplier, 1),
    ] {
        if let Some(value) = value.filter(|value| *value < min) {
            return Err(SettingError::PolicyNumber { key, value, min });
        }
    }
    Ok(())
}
