//! The settings of a queue, under their names in SQS and as attributes of its topic.

use minimq_protocol::body::Attributes;
use minimq_protocol::settings::attributes::{
    Attribute, RESERVE_TIME, SQS_DEAD_LETTER_TOPIC, SQS_DEDUP_CONTENT, SQS_DELAY, SQS_MAX_BYTES,
    SQS_MAX_RECEIVES, SQS_VISIBILITY, SQS_WAIT,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::error::{Error, ErrorCode, Result};
use super::name::QueueName;

const HOUR_S: i64 = 3600;
const MAX_RETENTION_HOURS: i64 = 14 * 24;
const DEFAULT_MAX_RECEIVES: i64 = 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueSettings {
    pub visibility_s: i64,
    pub delay_s: i64,
    pub wait_s: i64,
    pub max_bytes: i64,
    pub deduplicates_by_content: bool,
    pub redrive: Option<Redrive>,
}

/// A redrive policy: where a message goes after it was received too often.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redrive {
    pub topic: String,
    pub max_receives: i64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RedrivePolicy {
    dead_letter_target_arn: String,
    /// A number, or one in quotes.
    max_receive_count: Option<Value>,
}

impl QueueSettings {
    /// What the topic's attributes do not set has Amazon's default.
    pub fn of(attributes: &Option<Attributes>) -> Self {
        let number =
            |attribute: Attribute, default| attribute.number_in(attributes).unwrap_or(default);
        Self {
            visibility_s: number(SQS_VISIBILITY, 30),
            delay_s: number(SQS_DELAY, 0),
            wait_s: number(SQS_WAIT, 0),
            max_bytes: number(SQS_MAX_BYTES, 1 << 20),
            deduplicates_by_content: SQS_DEDUP_CONTENT.text_in(attributes) == Some("true"),
            redrive: SQS_DEAD_LETTER_TOPIC
                .text_in(attributes)
                .map(|topic| Redrive {
                    topic: topic.to_owned(),
                    max_receives: number(SQS_MAX_RECEIVES, DEFAULT_MAX_RECEIVES),
                }),
        }
    }

    /// The settings that the queue has, as `GetQueueAttributes` names and writes them.
    pub fn in_words_of_sqs(
        &self,
        queue: &QueueName,
        region: &str,
        retention_hours: i64,
    ) -> Vec<(&'static str, String)> {
        let mut all = vec![
            ("DelaySeconds", self.delay_s.to_string()),
            ("MaximumMessageSize", self.max_bytes.to_string()),
            (
                "MessageRetentionPeriod",
                retention_hours.saturating_mul(HOUR_S).to_string(),
            ),
            ("QueueArn", queue.arn(region)),
            ("ReceiveMessageWaitTimeSeconds", self.wait_s.to_string()),
            ("SqsManagedSseEnabled", "false".to_owned()),
            ("VisibilityTimeout", self.visibility_s.to_string()),
        ];
        if let Some(Redrive {
            topic,
            max_receives,
        }) = &self.redrive
        {
            // An operator may have set a topic that SQS cannot name.
            let arn = QueueName::of_topic(topic)
                .map_or_else(|| topic.clone(), |target| target.arn(region));
            let policy = json!({ "deadLetterTargetArn": arn, "maxReceiveCount": max_receives });
            all.push(("RedrivePolicy", policy.to_string()));
        }
        if queue.is_fifo() {
            all.extend([
                (
                    "ContentBasedDeduplication",
                    self.deduplicates_by_content.to_string(),
                ),
                ("DeduplicationScope", "queue".to_owned()),
                ("FifoQueue", "true".to_owned()),
                ("FifoThroughputLimit", "perQueue".to_owned()),
            ]);
        }
        all
    }
}

/// Checks that the parameter `name` has a value that `attribute` could have. `None` stands for a text that is no number.
///
/// # Errors
/// The allowed values, in words.
pub fn number_within(
    attribute: &Attribute,
    name: &str,
    value: Option<i64>,
) -> std::result::Result<i64, String> {
    let range = attribute.range().expect("the attribute is a number");
    value.filter(|value| range.contains(value)).ok_or_else(|| {
        format!(
            "{name} must be a whole number from {} to {}",
            range.start(),
            range.end()
        )
    })
}

fn wrong_value(message: impl Into<String>) -> Error {
    ErrorCode::InvalidAttributeValue.because(message)
}

/// Translates one attribute of a request into edits of the topic's attributes.
pub(super) fn add_edits(
    queue: &QueueName,
    name: &str,
    value: &str,
    edits: &mut Attributes,
) -> Result<()> {
    let number = |attribute: Attribute| {
        let number = number_within(&attribute, name, value.parse().ok()).map_err(wrong_value)?;
        Ok::<_, Error>(vec![set(attribute, number)])
    };
    let only = |allowed: &str, why: &str| match value.eq_ignore_ascii_case(allowed) {
        true => Ok(Vec::new()),
        false => Err(wrong_value(format!(
            "{name} can only be \"{allowed}\": {why}"
        ))),
    };
    let no_encryption = "mini-MQ does not encrypt stored messages, so encrypt the disks";
    edits.extend(match name {
        "DelaySeconds" if queue.is_fifo() => only(
            "0",
            "a FIFO queue has no delays, which could change its order",
        )?,
        "DelaySeconds" => number(SQS_DELAY)?,
        "MaximumMessageSize" => number(SQS_MAX_BYTES)?,
        "ReceiveMessageWaitTimeSeconds" => number(SQS_WAIT)?,
        "VisibilityTimeout" => number(SQS_VISIBILITY)?,
        "MessageRetentionPeriod" => vec![set(RESERVE_TIME, retention_hours(value)?)],
        "RedrivePolicy" => redrive_edits(queue, value)?,
        "FifoQueue" => only(
            &queue.is_fifo().to_string(),
            "exactly the names of FIFO queues end with .fifo",
        )?,
        "ContentBasedDeduplication" if queue.is_fifo() => {
            let is_on: bool = (value.to_ascii_lowercase().parse())
                .map_err(|_| wrong_value(format!("{name} must be true or false")))?;
            vec![set(SQS_DEDUP_CONTENT, is_on)]
        }
        "ContentBasedDeduplication" => only("false", "it is for FIFO queues")?,
        "DeduplicationScope" => only(
            "queue",
            "make the message group a part of each MessageDeduplicationId",
        )?,
        "FifoThroughputLimit" => only("perQueue", "mini-MQ sets no such limit")?,
        "Policy" | "RedriveAllowPolicy" => only(
            "",
            "mini-MQ has no policies of queues, so use `mqadmin user grant`",
        )?,
        "KmsMasterKeyId" | "KmsDataKeyReusePeriodSeconds" => only("", no_encryption)?,
        "SqsManagedSseEnabled" => only("false", no_encryption)?,
        _ => {
            let message = format!("\"{name:.200}\" is no attribute of a queue that can be set");
            return Err(ErrorCode::InvalidAttributeName.because(message));
        }
    });
    Ok(())
}

pub(super) fn set(attribute: Attribute, value: impl ToString) -> (String, String) {
    (format!("+{}", attribute.key), value.to_string())
}

fn retention_hours(seconds: &str) -> Result<i64> {
    let hours = seconds
        .parse()
        .ok()
        .filter(|seconds: &i64| seconds % HOUR_S == 0)
        .map(|seconds| seconds / HOUR_S);
    hours.filter(|hours| (1..=MAX_RETENTION_HOURS).contains(hours)).ok_or_else(|| {
        wrong_value(format!(
            "MessageRetentionPeriod must be a multiple of {HOUR_S} up to {}, because mini-MQ keeps messages for whole hours",
            MAX_RETENTION_HOURS * HOUR_S
        ))
    })
}

/// An empty text removes the policy.
fn redrive_edits(queue: &QueueName, text: &str) -> Result<Vec<(String, String)>> {
    if text.is_empty() {
        let remove = |attribute: Attribute| (format!("-{}", attribute.key), String::new());
        return Ok(vec![
            remove(SQS_DEAD_LETTER_TOPIC),
            remove(SQS_MAX_RECEIVES),
        ]);
    }
    let policy: RedrivePolicy = serde_json::from_str(text).map_err(|error| {
        wrong_value(format!(
            "RedrivePolicy must be JSON with deadLetterTargetArn and maxReceiveCount: {:.400}",
            error.to_string()
        ))
    })?;
    let target = QueueName::of_arn(&policy.dead_letter_target_arn)
        .filter(|target| target != queue && target.is_fifo() == queue.is_fifo())
        .ok_or_else(|| {
            wrong_value("deadLetterTargetArn must be the QueueArn of another queue of the same kind, standard or FIFO")
        })?;
    let count = match policy.max_receive_count {
        None => Some(DEFAULT_MAX_RECEIVES),
        Some(Value::String(text)) => text.parse().ok(),
        Some(number) => number.as_i64(),
    };
    let count = number_within(&SQS_MAX_RECEIVES, "maxReceiveCount", count).map_err(wrong_value)?;
    Ok(vec![
        set(SQS_DEAD_LETTER_TOPIC, target.topic()),
        set(SQS_MAX_RECEIVES, count),
    ])
}
