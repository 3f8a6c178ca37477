//! The properties of a message (`MessageDecoder` of RocketMQ 4.9.8), and the names of the system's properties.
//!
//! Properties are stored as one text, `name 0x01 value 0x02 name 0x01 value …`, which is read in place without building
//! a map.

use std::borrow::Cow;

use memchr::{memchr, memchr2};

/// Separates a name from its value.
pub const NAME_SEPARATOR: u8 = 1;
/// Separates pairs. May also be at the end.
pub const PAIR_SEPARATOR: u8 = 2;
/// Longest properties text of a record, in bytes: its length is a signed 16-bit number.
pub const MAX_PROPERTIES_LEN: usize = 32_767;

/// The names of the system's properties. Users may not set those that are listed in `RESERVED`.
pub mod name {
    /// The message's keys, separated by blanks.
    pub const KEYS: &str = "KEYS";
    pub const TAGS: &str = "TAGS";
    /// `true` or `false`: whether the broker waits for flush and replication before it answers.
    pub const WAIT: &str = "WAIT";
    /// Delay level, from 1.
    pub const DELAY: &str = "DELAY";
    /// Original topic of a message in a retry or dead-letter topic.
    pub const RETRY_TOPIC: &str = "RETRY_TOPIC";
    /// Original topic of a delayed or half message.
    pub const REAL_TOPIC: &str = "REAL_TOPIC";
    /// Original queue id of a delayed or half message.
    pub const REAL_QID: &str = "REAL_QID";
    /// `true`: a transactional half message.
    pub const TRAN_MSG: &str = "TRAN_MSG";
    /// Producer group of a transactional message.
    pub const PGROUP: &str = "PGROUP";
    /// Smallest offset of the queue; added by the consumer.
    pub const MIN_OFFSET: &str = "MIN_OFFSET";
    /// Largest offset of the queue; added by the consumer.
    pub const MAX_OFFSET: &str = "MAX_OFFSET";
    /// Legacy routing id.
    pub const BUYER_ID: &str = "BUYER_ID";
    /// Offset id of the original message from which a retry was copied.
    pub const ORIGIN_MESSAGE_ID: &str = "ORIGIN_MESSAGE_ID";
    /// Legacy flag of internal tools.
    pub const TRANSFER_FLAG: &str = "TRANSFER_FLAG";
    /// Legacy flag of internal tools.
    pub const CORRECTION_FLAG: &str = "CORRECTION_FLAG";
    /// Legacy flag of internal tools.
    pub const MQ2_FLAG: &str = "MQ2_FLAG";
    /// The retry count, set by a consumer that sends a failed message to the retry topic itself.
    pub const RECONSUME_TIME: &str = "RECONSUME_TIME";
    /// The retry limit, set together with `RECONSUME_TIME`.
    pub const MAX_RECONSUME_TIMES: &str = "MAX_RECONSUME_TIMES";
    /// Region of the broker; also an ext field of send answers.
    pub const MSG_REGION: &str = "MSG_REGION";
    /// Whether messages are traced; also an ext field of send answers.
    pub const TRACE_ON: &str = "TRACE_ON";
    /// The producer's unique key, see [`crate::message::unique_key`].
    pub const UNIQ_KEY: &str = "UNIQ_KEY";
    /// When consumption began, in ms; added by the consumer.
    pub const CONSUME_START_TIME: &str = "CONSUME_START_TIME";
    /// The original queue offset of a half message that the broker has requeued.
    pub const TRAN_PREPARED_QUEUE_OFFSET: &str = "TRAN_PREPARED_QUEUE_OFFSET";
    /// Transaction checks so far.
    pub const TRANSACTION_CHECK_TIMES: &str = "TRANSACTION_CHECK_TIMES";
    /// The broker does not check the transaction until the half message is this many seconds old.
    pub const CHECK_IMMUNITY_TIME_IN_SECONDS: &str = "CHECK_IMMUNITY_TIME_IN_SECONDS";
    /// Namespace of the client.
    pub const INSTANCE_ID: &str = "INSTANCE_ID";
    /// The id that links a reply message to its request message.
    pub const CORRELATION_ID: &str = "CORRELATION_ID";
    /// The id of the client to which the broker pushes the reply.
    pub const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";
    /// How long the sender of a request message waits for the reply, in ms.
    pub const TTL: &str = "TTL";
    /// When a reply arrived, in ms; added by the requester.
    pub const ARRIVE_TIME: &str = "ARRIVE_TIME";
    /// When a reply was pushed, in ms.
    pub const PUSH_REPLY_TIME: &str = "PUSH_REPLY_TIME";
    /// Cluster of the broker that stored the message.
    pub const CLUSTER: &str = "CLUSTER";
    /// `reply` marks a reply message.
    pub const MSG_TYPE: &str = "MSG_TYPE";
    /// Names of the light message queues (RocketMQ's LMQ) that also get the message, joined by `,`.
    pub const INNER_MULTI_DISPATCH: &str = "INNER_MULTI_DISPATCH";
    /// Offsets in the light queues, joined by `,`.
    pub const INNER_MULTI_QUEUE_OFFSET: &str = "INNER_MULTI_QUEUE_OFFSET";
    /// Transaction id as clients keep it.
    pub const TRANSACTION_ID: &str = "__transactionId__";
    /// Delivery time as set by the clients of Alibaba Cloud's RocketMQ.
    pub const START_DELIVER_TIME: &str = "__STARTDELIVERTIME";
    /// The consumer's error text, carried by a retry or dead letter. A mini-MQ extension.
    pub const LAST_ERROR: &str = "LAST_ERROR";
    /// Requests delivery after this number of seconds.
    pub const TIMER_DELAY_SEC: &str = "TIMER_DELAY_SEC";
    /// Requests delivery after this number of ms.
    pub const TIMER_DELAY_MS: &str = "TIMER_DELAY_MS";
    /// Requests delivery at this time, in ms since 1970.
    pub const TIMER_DELIVER_MS: &str = "TIMER_DELIVER_MS";
    /// When a timed message is due, ms since 1970.
    pub const TIMER_OUT_MS: &str = "TIMER_OUT_MS";
    /// When a timed message reached the broker.
    pub const TIMER_ENQUEUE_MS: &str = "TIMER_ENQUEUE_MS";
    /// When a timed message was delivered.
    pub const TIMER_DEQUEUE_MS: &str = "TIMER_DEQUEUE_MS";
    /// How often a timed message was moved to the end of the log.
    pub const TIMER_ROLL_TIMES: &str = "TIMER_ROLL_TIMES";
    /// Messages with the same sharding key are consumed in order.
    pub const SHARDING_KEY: &str = "__SHARDINGKEY";
    /// The priority of a message: see [`priority_of`](super::priority_of).
    pub const PRIORITY: &str = "_SYS_MSG_PRIORITY_";
    /// The record's seal. [`Properties`](super::Properties) skips it.
    pub const SEAL: &str = "__CRC32#";

    /// Names that user properties cannot have. The list follows Java's, so it omits some of the names above.
    pub const RESERVED: [&str; 31] = [
        KEYS,
        TAGS,
        WAIT,
        DELAY,
        RETRY_TOPIC,
        REAL_TOPIC,
        REAL_QID,
        TRAN_MSG,
        PGROUP,
        MIN_OFFSET,
        MAX_OFFSET,
        BUYER_ID,
        ORIGIN_MESSAGE_ID,
        TRANSFER_FLAG,
        CORRECTION_FLAG,
        MQ2_FLAG,
        RECONSUME_TIME,
        MAX_RECONSUME_TIMES,
        MSG_REGION,
        TRACE_ON,
        UNIQ_KEY,
        CONSUME_START_TIME,
        INSTANCE_ID,
        CORRELATION_ID,
        REPLY_TO_CLIENT,
        TTL,
        ARRIVE_TIME,
        PUSH_REPLY_TIME,
        CLUSTER,
        MSG_TYPE,
        INNER_MULTI_QUEUE_OFFSET,
    ];
}

/// Parses the value of [`name::PRIORITY`]. As in RocketMQ, returns `None` unless it is a number from 0 to `i32::MAX`.
#[must_use]
pub fn priority_of(value: &str) -> Option<i32> {
    value.parse().ok().filter(|priority| *priority >= 0)
}

/// The properties text of a message, read in place.
///
/// Uses Java's rules. The text between two 0x02 is a pair if it has a non-empty name, a 0x01 and a non-empty value;
/// otherwise it is ignored. A value may itself contain 0x01. If a name is repeated, the last value counts.
///
/// `__CRC32#` is ignored too, because it is the checksum of one stored record and not part of the message.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Properties<'a>(&'a [u8]);

impl<'a> Properties<'a> {
    /// Reads a text that is known to be UTF-8, as in the header of a request.
    #[must_use]
    pub fn new(text: &'a str) -> Self {
        Self(text.as_bytes())
    }

    /// Reads the bytes of a record, which may not be UTF-8.
    #[must_use]
    pub fn from_bytes(text: &'a [u8]) -> Self {
        Self(text)
    }

    /// The text as it is in the record.
    #[must_use]
    pub fn as_bytes(&self) -> &'a [u8] {
        self.0
    }

    /// Whether the text is empty. A text that is not empty may still contain no pair.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The value of `name`. `None` if it is missing or not UTF-8.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&'a str> {
        std::str::from_utf8(self.get_bytes(name)?).ok()
    }

    /// The value of `name` as it is in the record.
    #[must_use]
    pub fn get_bytes(&self, name: &str) -> Option<&'a [u8]> {
        self.iter_bytes()
            .filter(|(found, _)| *found == name.as_bytes())
            .last()
            .map(|(_, value)| value)
    }

    /// All pairs in order, including repeated names. Skips pairs that are not UTF-8.
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        self.iter_bytes().filter_map(|(name, value)| {
            Some((
                std::str::from_utf8(name).ok()?,
                std::str::from_utf8(value).ok()?,
            ))
        })
    }

    /// All pairs in order, including repeated names. Replaces invalid UTF-8 as Java does.
    pub fn iter_lossy(&self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> + use<'a> {
        self.iter_bytes().map(|(name, value)| {
            (
                String::from_utf8_lossy(name),
                String::from_utf8_lossy(value),
            )
        })
    }

    /// All pairs in order as they are in the record, including repeated names.
    #[must_use]
    pub fn iter_bytes(&self) -> Pairs<'a> {
        Pairs { rest: self.0 }
    }

    /// Looks for signs that the text was overwritten or not completely written.
    #[must_use]
    pub fn soundness(&self) -> Soundness {
        if let Some(at) = memchr(0, self.0) {
            let to_the_end = self
                .0
                .get(at..)
                .is_some_and(|rest| rest.iter().all(|byte| *byte == 0));
            return Soundness::ZeroBytes { at, to_the_end };
        }
        match simdutf8::compat::from_utf8(self.0) {
            Ok(_) => Soundness::Sound,
            Err(error) => Soundness::NotUtf8 {
                at: error.valid_up_to(),
            },
        }
    }
}

impl std::fmt::Debug for Properties<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_map().entries(self.iter_lossy()).finish()
    }
}

/// Result of [`Properties::soundness`].
///
/// A torn write can leave a record whose lengths are consistent, but whose properties contain zero bytes. A producer
/// may also put a zero byte into a value, so the caller must decide whether the record is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Soundness {
    /// UTF-8 without zero bytes.
    Sound,
    ZeroBytes {
        /// The position of the first zero byte in the text.
        at: usize,
        /// Nothing but zero bytes follows.
        to_the_end: bool,
    },
    NotUtf8 {
        /// Position in the text.
        at: usize,
    },
}

/// Iterator of [`Properties::iter_bytes`].
#[derive(Clone, Debug)]
pub struct Pairs<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for Pairs<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            let Some(at) = memchr2(NAME_SEPARATOR, PAIR_SEPARATOR, self.rest) else {
                self.rest = &[];
                return None;
            };
            let (name, after_separator) = split_around(self.rest, at);
            if self.rest.get(at) == Some(&PAIR_SEPARATOR) {
                // A text without a name separator is not a pair.
                self.rest = after_separator;
                continue;
            }
            let (value, rest) = match memchr(PAIR_SEPARATOR, after_separator) {
                Some(at) => split_around(after_separator, at),
                None => (after_separator, &[][..]),
            };
            self.rest = rest;
            if !name.is_empty() && !value.is_empty() && name != name::SEAL.as_bytes() {
                return Some((name, value));
            }
        }
        None
    }
}

fn split_around(bytes: &[u8], at: usize) -> (&[u8], &[u8]) {
    (
        bytes.get(..at).unwrap_or_default(),
        bytes.get(at + 1..).unwrap_or_default(),
    )
}

/// Whether a 0x02 is needed between `first` and `second` when they are joined.
#[must_use]
pub fn needs_separator(first: &[u8], second: &[u8]) -> bool {
    !second.is_empty() && first.last().is_some_and(|last| *last != PAIR_SEPARATOR)
}

/// Length of `first` and `second`, joined with one separator.
#[must_use]
pub fn joined_len(first: &[u8], second: &[u8]) -> usize {
    first.len() + usize::from(needs_separator(first, second)) + second.len()
}

/// Builds a properties text. Like RocketMQ 4.9.1 and later, writes no separator after the last pair.
///
/// To avoid allocations, [`clear`](Self::clear) the buffer and reuse it for the next message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PropertiesBuf {
    text: String,
    ends_with_separator: bool,
}

impl PropertiesBuf {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends a pair without validation. A separator byte in the name or value would inject further pairs, so validate
    /// user input with [`check_user_property`] first.
    pub fn push(&mut self, name: &str, value: &str) -> &mut Self {
        self.begin_pair();
        self.text.push_str(name);
        self.text.push(char::from(NAME_SEPARATOR));
        self.text.push_str(value);
        self
    }

    /// Appends a properties text, with one separator in between.
    pub fn push_text(&mut self, text: &str) -> &mut Self {
        if !text.is_empty() {
            self.begin_pair();
            self.text.push_str(text);
            self.ends_with_separator = text.as_bytes().last() == Some(&PAIR_SEPARATOR);
        }
        self
    }

    /// Appends the pairs of `properties` whose names `keep` accepts.
    pub fn extend(
        &mut self,
        properties: Properties<'_>,
        mut keep: impl FnMut(&str) -> bool,
    ) -> &mut Self {
        for (name, value) in properties.iter() {
            if keep(name) {
                self.push(name, value);
            }
        }
        self
    }

    fn begin_pair(&mut self) {
        if !self.text.is_empty() && !self.ends_with_separator {
            self.text.push(char::from(PAIR_SEPARATOR));
        }
        self.ends_with_separator = false;
    }

    /// Removes everything but keeps the memory.
    pub fn clear(&mut self) {
        self.text.clear();
        self.ends_with_separator = false;
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// A read-only view of the properties added so far.
    #[must_use]
    pub fn properties(&self) -> Properties<'_> {
        Properties::new(&self.text)
    }

    #[must_use]
    pub fn into_string(self) -> String {
        self.text
    }
}

/// Why a user property cannot be sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UserPropertyError {
    /// Name or value is empty or only white space.
    #[error("the name or value of a property can not be blank: name \"{name}\", value \"{value}\"")]
    Blank { name: String, value: String },
    /// The name is one of [`name::RESERVED`], or [`name::SEAL`].
    #[error("the property name \"{name}\" is used by the system, choose another")]
    Reserved { name: String },
    /// Name or value contains byte 1 or 2, which would split the property.
    #[error(
        "property \"{name}\" holds the control character U+0001 or U+0002, which separates properties: remove it"
    )]
    Separator { name: String },
}

/// Checks a property that a user sets on a message.
pub fn check_user_property(name: &str, value: &str) -> Result<(), UserPropertyError> {
    if name.trim().is_empty() || value.trim().is_empty() {
        return Err(UserPropertyError::Blank {
            name: name.to_owned(),
            value: value.to_owned(),
        });
    }
    if name::RESERVED.contains(&name) || name == name::SEAL {
        return Err(UserPropertyError::Reserved {
            name: name.to_owned(),
        });
    }
    let has_separator =
        |text: &str| memchr2(NAME_SEPARATOR, PAIR_SEPARATOR, text.as_bytes()).is_some();
    if has_separator(name) || has_separator(value) {
        return Err(UserPropertyError::Separator {
            name: name.to_owned(),
        });
    }
    Ok(())
}
