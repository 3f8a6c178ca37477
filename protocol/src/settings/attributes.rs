//! The attributes that topics, groups and accounts may have, and how a request changes them. Brokers and tools share
//! these rules.

use std::ops::RangeInclusive;

use crate::body::Attributes;
use crate::message::dedup::WINDOW_ATTRIBUTE;
use crate::name;

pub struct Attribute {
    pub key: &'static str,
    values: AllowedValues,
    /// Whether the attribute cannot be removed once it is set.
    is_fixed: bool,
}

enum AllowedValues {
    OneOf(&'static [&'static str]),
    Number {
        range: RangeInclusive<i64>,
        unit: &'static str,
    },
    TopicName,
}

/// How long a topic recognises a resent message as a duplicate.
pub const DEDUP_WINDOW: Attribute = Attribute::number(WINDOW_ATTRIBUTE, 1..=7 * 86_400, "seconds");
/// The topic's retention time. As in RocketMQ 5.x, -1 and 0 select the broker's default.
pub const RESERVE_TIME: Attribute = Attribute::number("reserve.time", -1..=i64::MAX, "hours");
/// A quota of a topic's or an account's producers.
pub const SEND_RATE: Attribute =
    Attribute::number("send.rate", 1..=i64::MAX, "messages per second");
/// A quota of a topic's or an account's producers.
pub const SEND_BYTES: Attribute = Attribute::number("send.bytes", 1..=i64::MAX, "bytes per second");
/// How much of a broker's commit log a topic may take.
pub const LOG_BYTES: Attribute = Attribute::number("log.bytes", 1..=i64::MAX, "bytes");
/// The quota of a group's or an account's consumers.
pub const CONSUME_RATE: Attribute =
    Attribute::number("consume.rate", 1..=i64::MAX, "messages per second");
/// In a priority topic: the percentage of a group's POP requests that get the highest priorities first.
pub const PRIORITY_FACTOR: Attribute = Attribute::number("priority.factor", 0..=100, "percent");
/// For clients of SQS: how long a received message is hidden.
pub const SQS_VISIBILITY: Attribute = Attribute::number("sqs.visibility", 0..=43_200, "seconds");
/// For clients of SQS: how long a new message is hidden.
pub const SQS_DELAY: Attribute = Attribute::number("sqs.delay", 0..=900, "seconds");
/// For clients of SQS: how long a receive waits for a message.
pub const SQS_WAIT: Attribute = Attribute::number("sqs.wait", 0..=20, "seconds");
/// For clients of SQS: the size limit of a message.
pub const SQS_MAX_BYTES: Attribute = Attribute::number("sqs.max.bytes", 1 << 10..=1 << 20, "bytes");
/// For clients of SQS: how often a message is received before it moves to [`SQS_DEAD_LETTER_TOPIC`].
pub const SQS_MAX_RECEIVES: Attribute = Attribute::number("sqs.max.receives", 1..=1000, "receives");
pub const SQS_DEAD_LETTER_TOPIC: Attribute = Attribute {
    key: "sqs.dead.letter.topic",
    values: AllowedValues::TopicName,
    is_fixed: false,
};
/// For clients of SQS: whether the hash of its body serves as a message's deduplication id.
pub const SQS_DEDUP_CONTENT: Attribute = Attribute::one_of("sqs.dedup.content", &["true", "false"]);

const TOPIC_ATTRIBUTES: &[Attribute] = &[
    Attribute::one_of("cleanup.policy", &["DELETE"]).fixed(),
    DEDUP_WINDOW,
    LOG_BYTES,
    Attribute::one_of(
        "message.type",
        &[
            "NORMAL",
            "FIFO",
            "DELAY",
            "TRANSACTION",
            "PRIORITY",
            "MIXED",
            "UNSPECIFIED",
        ],
    ),
    // In RocketMQ this attribute chooses the layout of the queue files. It is accepted but has no effect here.
    Attribute::one_of("queue.type", &["SimpleCQ", "BatchCQ"]).fixed(),
    RESERVE_TIME,
    SEND_BYTES,
    SEND_RATE,
    SQS_DEAD_LETTER_TOPIC,
    SQS_DEDUP_CONTENT,
    SQS_DELAY,
    SQS_MAX_BYTES,
    SQS_MAX_RECEIVES,
    SQS_VISIBILITY,
    SQS_WAIT,
];

#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum AttributeError {
    #[error("the attribute {key} is not supported: {} may have {}", owner.with_article(), owner.keys().join(", "))]
    Unknown { owner: Owner, key: String },
    #[error("the attribute {key}={value} is not supported: it may be {}", allowed.join(", "))]
    UnknownValue {
        key: &'static str,
        value: String,
        allowed: &'static [&'static str],
    },
    #[error(
        "the attribute {key} is {value}, it must be {} (a whole number of {unit})",
        bounds(range)
    )]
    OutOfRange {
        key: &'static str,
        value: String,
        range: RangeInclusive<i64>,
        unit: &'static str,
    },
    #[error("the attribute {key} is {value}, it must be the name of a topic")]
    NoTopicName { key: &'static str, value: String },
    #[error("the attribute {0} is named twice")]
    NamedTwice(String),
    #[error("the attribute {key} cannot be removed: the {} does not have it", owner.noun())]
    NotSet { owner: Owner, key: String },
    #[error("the attribute {0} cannot be removed: it is fixed")]
    Fixed(String),
    #[error("the attribute {0} must begin with + or -")]
    NoSign(String),
}

fn bounds(range: &RangeInclusive<i64>) -> String {
    match *range.end() {
        i64::MAX => format!("{} or more", range.start()),
        max => format!("from {} to {max}", range.start()),
    }
}

impl Attribute {
    const fn number(key: &'static str, range: RangeInclusive<i64>, unit: &'static str) -> Self {
        Self {
            key,
            values: AllowedValues::Number { range, unit },
            is_fixed: false,
        }
    }

    const fn one_of(key: &'static str, values: &'static [&'static str]) -> Self {
        Self {
            key,
            values: AllowedValues::OneOf(values),
            is_fixed: false,
        }
    }

    const fn fixed(mut self) -> Self {
        self.is_fixed = true;
        self
    }

    pub fn text_in<'a>(&self, attributes: &'a Option<Attributes>) -> Option<&'a str> {
        attributes.as_ref()?.get(self.key).map(String::as_str)
    }

    pub fn number_in(&self, attributes: &Option<Attributes>) -> Option<i64> {
        self.text_in(attributes)?.parse().ok()
    }

    /// The values of a numeric attribute.
    pub fn range(&self) -> Option<RangeInclusive<i64>> {
        match &self.values {
            AllowedValues::Number { range, .. } => Some(range.clone()),
            _ => None,
        }
    }

    fn check(&self, value: &str) -> Result<(), AttributeError> {
        let key = self.key;
        match &self.values {
            AllowedValues::OneOf(allowed) if allowed.contains(&value) => Ok(()),
            AllowedValues::OneOf(allowed) => Err(AttributeError::UnknownValue {
                key,
                value: value.to_owned(),
                allowed,
            }),
            AllowedValues::Number { range, .. }
                if value.parse().is_ok_and(|number| range.contains(&number)) =>
            {
                Ok(())
            }
            AllowedValues::Number { range, unit } => Err(AttributeError::OutOfRange {
                key,
                value: value.to_owned(),
                range: range.clone(),
                unit,
            }),
            AllowedValues::TopicName => {
                name::validate_topic(value).map_err(|_| AttributeError::NoTopicName {
                    key,
                    value: value.to_owned(),
                })
            }
        }
    }
}

/// The kind of object that has attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Owner {
    Topic,
    Group,
    /// An account or user, whose attributes are its quotas.
    Account,
}

impl Owner {
    pub fn noun(self) -> &'static str {
        match self {
            Self::Topic => "topic",
            Self::Group => "group",
            Self::Account => "account",
        }
    }

    fn with_article(self) -> String {
        let article = if self == Self::Account { "an" } else { "a" };
        format!("{article} {}", self.noun())
    }

    fn supported_attributes(self) -> &'static [Attribute] {
        match self {
            Self::Topic => TOPIC_ATTRIBUTES,
            Self::Group => &[PRIORITY_FACTOR, CONSUME_RATE],
            Self::Account => &[CONSUME_RATE, SEND_BYTES, SEND_RATE],
        }
    }

    fn keys(self) -> Vec<&'static str> {
        self.supported_attributes()
            .iter()
            .map(|attribute| attribute.key)
            .collect()
    }

    fn find(self, key: &str) -> Option<&'static Attribute> {
        self.supported_attributes()
            .iter()
            .find(|attribute| attribute.key == key)
    }

    pub fn check(self, key: &str, value: &str) -> Result<(), AttributeError> {
        let unknown = || AttributeError::Unknown {
            owner: self,
            key: key.to_owned(),
        };
        self.find(key).ok_or_else(unknown)?.check(value)
    }

    /// Returns the attributes after applying `changes`, in which `+key` sets and `-key` removes an attribute. Other
    /// attributes are kept. Returns `None` if none are left.
    pub fn apply_changes(
        self,
        before: Option<Attributes>,
        changes: &Attributes,
    ) -> Result<Option<Attributes>, AttributeError> {
        let mut attributes = before.unwrap_or_default();
        for (prefixed_key, value) in changes {
            if let Some(key) = prefixed_key.strip_prefix('-') {
                let key = key.to_owned();
                if changes.contains_key(&format!("+{key}")) {
                    return Err(AttributeError::NamedTwice(key));
                }
                if attributes.remove(&key).is_none() {
                    return Err(AttributeError::NotSet { owner: self, key });
                }
                if self.find(&key).is_some_and(|known| known.is_fixed) {
                    return Err(AttributeError::Fixed(key));
                }
                continue;
            }
            let key = match prefixed_key.strip_prefix('+') {
                Some(key) => key,
                None if self == Self::Topic => {
                    return Err(AttributeError::NoSign(prefixed_key.clone()));
                }
                // For a group or account, a key without a sign also sets the attribute, because tools write back the
                // settings that they have read, which have no signs.
                None => prefixed_key,
            };
            self.check(key, value)?;
            attributes.insert(key.to_owned(), value.clone());
        }
        Ok(Some(attributes).filter(|all| !all.is_empty()))
    }

    /// Drops from `changes` the removals of attributes that are already absent. RocketMQ's tools send the same request
    /// to every master. With a catalog, the first request removes the attribute at all masters, and the later requests
    /// must still succeed.
    pub fn without_redundant_removals(
        self,
        changes: Option<&Attributes>,
        present: &Attributes,
    ) -> Attributes {
        let mut changes = changes.cloned().unwrap_or_default();
        for key in self.keys() {
            if !present.contains_key(key) && !changes.contains_key(&format!("+{key}")) {
                changes.remove(&format!("-{key}"));
            }
        }
        changes
    }

    /// Removes the attributes that would be refused, and returns the reasons.
    pub fn remove_unsupported(self, attributes: &mut Option<Attributes>) -> Vec<AttributeError> {
        let mut kept = attributes.take().unwrap_or_default();
        let mut reasons = Vec::new();
        kept.retain(|key, value| {
            self.check(key, value)
                .map_err(|why| reasons.push(why))
                .is_ok()
        });
        *attributes = Some(kept).filter(|all| !all.is_empty());
        reasons
    }
}
