//! Protocol fields for deduplicating sends. A message that is sent again within its topic's deduplication *window* is
//! not stored again.

use std::fmt;

use crate::header::SendMessageAnswer;
use crate::message::hash::java_string_hash;
use crate::message::properties::Properties;
use crate::{ExtFields, FieldSink, Header, HeaderError};

/// The topic attribute with the window, in seconds.
pub const WINDOW_ATTRIBUTE: &str = "dedup.window";
/// The message property in which an application sets the deduplication id.
pub const DEDUP_ID: &str = "DEDUP_ID";
/// The property that a broker adds to a message with a [`DEDUP_ID`]. It starts with the [`id_hash`]. An application
/// that copies the properties of a received message copies both, which shows that it has not chosen the id itself.
pub const DEDUP_MARK: &str = "DEDUP_MARK";
/// The end of a [`DEDUP_MARK`] if the message has its id from a received message.
pub const INHERITED: &str = "-inherited";
/// The ext field with a topic's window, in the answer to `DESCRIBE_FOR_SDK`.
pub const WINDOW_FIELD: &str = "dedupWindow";
/// The ext field of a send's answer that is `true` if all of its messages were duplicates.
pub const DUPLICATE: &str = "duplicate";
/// The ext field of a send's answer with the [`Placement`] of each message, joined by `,`. Present if any message is a
/// duplicate.
pub const PLACEMENTS: &str = "placements";
/// A key prefix in a broker's runtime table, followed by a topic. The key exists if the broker remembers the topic's
/// messages for less than the configured window. Its value is that shorter time in seconds.
pub const SHORT_WINDOW: &str = "dedupShortWindow@";

/// A longer unique key is left out of a [`Placement`], so that the answer to a batch stays small.
const MAX_KEY_LEN: usize = 128;

/// The start of the [`DEDUP_MARK`] of a message with this id.
pub fn id_hash(id: &str) -> String {
    format!("{:08x}", java_string_hash(id))
}

/// The [`DEDUP_ID`] of a message that is being sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SentId<'a> {
    /// The sender has chosen it.
    Own(&'a str),
    /// The sender has copied it from a received message.
    Inherited(&'a str),
}

impl<'a> SentId<'a> {
    /// `None` if the message has no id.
    pub fn of(sent: Properties<'a>) -> Option<Self> {
        let id = sent.get(DEDUP_ID).filter(|id| !id.is_empty())?;
        Some(match sent.get(DEDUP_MARK) {
            Some(mark) if mark.starts_with(&id_hash(id)) => Self::Inherited(id),
            _ => Self::Own(id),
        })
    }

    /// Whether every topic honours the id.
    pub fn is_own(self) -> bool {
        matches!(self, Self::Own(_))
    }

    /// The [`DEDUP_MARK`] with which the message is stored.
    pub fn mark(self) -> String {
        match self {
            Self::Own(id) => id_hash(id),
            Self::Inherited(id) => id_hash(id) + INHERITED,
        }
    }
}

/// Where one message of a send is stored. Formatted as `QUEUE:OFFSET`, or `QUEUE:OFFSET:KEY` for a duplicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Placement<'a> {
    pub queue_id: i32,
    /// The offset in that queue, or in the internal queue in which the message awaits delivery.
    pub queue_offset: i64,
    /// Set for a duplicate: the unique key of the first copy. Empty if that key is missing or too long, or has a comma
    /// or anything but visible ASCII.
    pub first_key: Option<&'a str>,
}

impl<'a> Placement<'a> {
    /// Reads one part of the field [`PLACEMENTS`].
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut parts = text.splitn(3, ':');
        Some(Self {
            queue_id: parts.next()?.parse().ok()?,
            queue_offset: parts.next()?.parse().ok()?,
            first_key: parts.next(),
        })
    }

    /// The id under which consumers get the message that was sent with `sent_id`.
    pub fn id_for(&self, sent_id: &'a str) -> &'a str {
        self.first_key
            .filter(|key| !key.is_empty())
            .unwrap_or(sent_id)
    }
}

impl fmt::Display for Placement<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.queue_id, self.queue_offset)?;
        let is_allowed = |byte: u8| byte.is_ascii_graphic() && byte != b',';
        match self.first_key {
            Some(key) if key.len() <= MAX_KEY_LEN && key.bytes().all(is_allowed) => {
                write!(out, ":{key}")
            }
            Some(_) => out.write_str(":"),
            None => Ok(()),
        }
    }
}

/// For each message in the field [`PLACEMENTS`], whether it is a duplicate.
pub fn duplicate_flags(placements: &str) -> impl Iterator<Item = bool> {
    placements
        .split(',')
        .map(|text| Placement::parse(text).is_some_and(|placement| placement.first_key.is_some()))
}

const TRANSACTION_ID: &str = "transactionId";

/// The answer to a send that may contain duplicates.
#[derive(Debug)]
pub struct SendAnswer<'a> {
    /// The standard fields, which every client reads.
    pub stored: SendMessageAnswer<'a>,
    /// See [`PLACEMENTS`].
    pub placements: Option<&'a str>,
    /// The unique key of a half message. RocketMQ 5.x returns it, and some clients track the transaction by it.
    pub transaction_id: Option<&'a str>,
}

impl<'a> Header<'a> for SendAnswer<'a> {
    fn decode(ext: &'a ExtFields) -> Result<Self, HeaderError> {
        Ok(Self {
            stored: SendMessageAnswer::decode(ext)?,
            placements: ext.get(PLACEMENTS),
            transaction_id: ext.get(TRANSACTION_ID),
        })
    }

    fn write(&self, sink: &mut impl FieldSink) {
        self.stored.write(sink);
        if let Some(id) = self.transaction_id {
            sink.put(TRANSACTION_ID, id);
        }
        if let Some(placements) = self.placements {
            sink.put(PLACEMENTS, placements);
            if duplicate_flags(placements).all(|is_duplicate| is_duplicate) {
                sink.put(DUPLICATE, "true");
            }
        }
    }
}

/// The broker set to which a message with this deduplication id is always sent, so that a repeat reaches the broker
/// that has the first copy. Uses rendezvous hashing, so adding or removing a set moves only that set's share of the
/// ids.
pub fn home_set<'n>(id: &str, broker_names: impl IntoIterator<Item = &'n str>) -> Option<&'n str> {
    let hash = |text: &str| u64::from(java_string_hash(text).cast_unsigned());
    let id_bits = hash(id) << 32;
    broker_names
        .into_iter()
        .max_by_key(|name| (mix64(id_bits | hash(name)), *name))
}

/// The output function of SplitMix64: each bit of the input changes about half of the result.
fn mix64(bits: u64) -> u64 {
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    bits ^ (bits >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_placement_leaves_out_a_key_that_would_break_the_list() {
        let long = "k".repeat(MAX_KEY_LEN + 1);
        for (first_key, parsed_key) in [
            (None, None),
            (Some("a:b"), Some("a:b")),
            (Some("a,b"), Some("")),
            (Some("a b"), Some("")),
            (Some(&*long), Some("")),
        ] {
            let written = Placement {
                queue_id: 3,
                queue_offset: 7,
                first_key,
            };
            assert_eq!(
                Placement::parse(&written.to_string()),
                Some(Placement {
                    first_key: parsed_key,
                    ..written
                })
            );
        }
    }

    /// The exact count (about a third of the ids) pins the hash, on which clients and proxies of different releases
    /// must agree.
    #[test]
    fn the_home_of_an_id_changes_only_to_a_new_set() {
        let mut moved = 0;
        for number in 0..3000 {
            let id = format!("order-{number}");
            match home_set(&id, ["c", "b", "a"]) {
                Some("c") => moved += 1,
                home => assert_eq!(home, home_set(&id, ["a", "b"])),
            }
        }
        assert_eq!(moved, 1023);
    }
}
