//! Timed messages as in RocketMQ 5.x: the properties that request a delivery time, and the handle with which a producer
//! recalls such a message.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::{URL_SAFE, URL_SAFE_NO_PAD};

use crate::message::properties::{NAME_SEPARATOR, PAIR_SEPARATOR, Properties, name};

/// The properties with which a producer requests a delivery time, in order of precedence.
pub const WISHES: [&str; 4] = [
    name::TIMER_DELAY_SEC,
    name::TIMER_DELAY_MS,
    name::TIMER_DELIVER_MS,
    name::START_DELIVER_TIME,
];

/// The properties that a broker adds to a timed message.
pub const MARKS: [&str; 4] = [
    name::TIMER_OUT_MS,
    name::TIMER_ENQUEUE_MS,
    name::TIMER_DEQUEUE_MS,
    name::TIMER_ROLL_TIMES,
];

/// Whether the property is one of `WISHES` or `MARKS`.
#[must_use]
pub fn is_timer_property(name: &str) -> bool {
    WISHES.contains(&name) || MARKS.contains(&name)
}

/// The delivery time that a producer has requested: the name and value of the property.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wish<'p> {
    /// One of [`WISHES`].
    pub name: &'static str,
    /// The property's raw value.
    pub value: &'p [u8],
}

impl<'p> Wish<'p> {
    /// Finds the delivery-time property with the highest precedence, if the message has any.
    #[must_use]
    pub fn of(properties: Properties<'p>) -> Option<Self> {
        let candidates = properties.iter_bytes().filter_map(|(name, value)| {
            let rank = WISHES
                .iter()
                .position(|property| property.as_bytes() == name)?;
            Some((rank, value))
        });
        let (rank, value) = candidates.min_by_key(|(rank, _)| *rank)?;
        Some(Self {
            name: WISHES[rank],
            value,
        })
    }

    /// The due time, in ms since 1970, of a message that arrives at `now_ms`. `None` if the value is not a number, or
    /// the time overflows.
    #[must_use]
    pub fn due_ms(&self, now_ms: i64) -> Option<i64> {
        let number: i64 = std::str::from_utf8(self.value).ok()?.parse().ok()?;
        match self.name {
            name::TIMER_DELAY_SEC => now_ms.checked_add(number.checked_mul(1000)?),
            name::TIMER_DELAY_MS => now_ms.checked_add(number),
            _ => Some(number),
        }
    }
}

/// Looks up a property like [`Properties::get`], but searches from the end, where a broker appends the properties that
/// it adds.
#[must_use]
pub fn added<'p>(properties: Properties<'p>, name: &str) -> Option<&'p str> {
    let mut pairs = properties.as_bytes().rsplit(|byte| *byte == PAIR_SEPARATOR);
    let value = pairs.find_map(|pair| {
        pair.strip_prefix(name.as_bytes())?
            .strip_prefix(&[NAME_SEPARATOR])
    })?;
    std::str::from_utf8(value).ok()
}

/// The due time of a stored timed message, in ms since 1970.
#[must_use]
pub fn stored_due_ms(properties: Properties<'_>) -> Option<i64> {
    added(properties, name::TIMER_OUT_MS)?.parse().ok()
}

/// Identifies a timed message for a recall. It is encoded as URL-safe Base64 of `v1 TOPIC BROKER TIME ID`, where TIME
/// is `due_ms + 1`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecallHandle<S = String> {
    /// The topic to which the message was sent.
    pub topic: S,
    /// The broker that stores the message.
    pub broker_name: S,
    /// When the message is due, ms since 1970.
    pub due_ms: i64,
    /// The message's `UNIQ_KEY`.
    pub id: S,
}

impl<'h> RecallHandle<&'h str> {
    /// The encoded handle of a message with these properties. `None` if its `UNIQ_KEY` is missing or contains a space.
    #[must_use]
    pub fn text(
        topic: &'h str,
        broker_name: &'h str,
        due_ms: i64,
        properties: Properties<'h>,
    ) -> Option<String> {
        let id = properties
            .get(name::UNIQ_KEY)
            .filter(|id| !id.contains(' '))?;
        Some(
            Self {
                topic,
                broker_name,
                due_ms,
                id,
            }
            .encode(),
        )
    }
}

impl<S: fmt::Display> RecallHandle<S> {
    /// The text that clients get.
    pub fn encode(&self) -> String {
        let Self {
            topic,
            broker_name,
            due_ms,
            id,
        } = self;
        URL_SAFE.encode(format!(
            "v1 {topic} {broker_name} {} {id}",
            due_ms.saturating_add(1)
        ))
    }
}

/// The error for a text that is not a valid recall handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "this is no recall handle: use the one in the answer to the send, or from `mqadmin timer list`"
)]
pub struct NoHandle;

impl FromStr for RecallHandle {
    type Err = NoHandle;

    fn from_str(text: &str) -> Result<Self, NoHandle> {
        let bytes = URL_SAFE_NO_PAD
            .decode(text.trim_end_matches('='))
            .map_err(|_| NoHandle)?;
        let text = String::from_utf8(bytes).map_err(|_| NoHandle)?;
        let ["v1", topic, broker_name, time, id, ..] = text.split(' ').collect::<Vec<_>>()[..]
        else {
            return Err(NoHandle);
        };
        Ok(Self {
            topic: topic.to_owned(),
            broker_name: broker_name.to_owned(),
            due_ms: time.parse::<i64>().map_err(|_| NoHandle)?.saturating_sub(1),
            id: id.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_of_the_four_properties_counts() {
        let now_ms = 100;
        // `None` if no delivery time is requested, and `Some(None)` if the requested time is invalid.
        let due = |text: &str| {
            let text = text.replace('=', "\u{1}").replace(',', "\u{2}");
            Wish::of(Properties::new(&text)).map(|wish| wish.due_ms(now_ms))
        };
        assert_eq!(due("TIMER_OUT_MS=5"), None);
        assert_eq!(
            due("TIMER_DELIVER_MS=7,TIMER_DELAY_SEC=2,TIMER_DELAY_MS=3"),
            Some(Some(2_100))
        );
        assert_eq!(due("TIMER_DELIVER_MS=7,TIMER_DELAY_MS=3"), Some(Some(103)));
        assert_eq!(
            due("__STARTDELIVERTIME=9,TIMER_DELIVER_MS=7"),
            Some(Some(7))
        );
        for wrong in [
            "TIMER_DELAY_SEC=1.5",
            "TIMER_DELAY_SEC=9223372036854776",
            "TIMER_DELAY_MS=9223372036854775807",
        ] {
            assert_eq!(due(wrong), Some(None), "{wrong}");
        }
    }

    #[test]
    fn a_handle_has_the_form_of_rocketmq() {
        let handle = RecallHandle {
            topic: "T".to_owned(),
            broker_name: "b".to_owned(),
            due_ms: 99,
            id: "ID".to_owned(),
        };
        assert_eq!(handle.encode(), URL_SAFE.encode("v1 T b 100 ID"));
        assert_eq!(URL_SAFE.encode("v1 T b 100 ID more").parse(), Ok(handle));
        for wrong in ["v2 T b 100 ID", "v1 T b 100", "v1 T b soon ID"] {
            assert_eq!(
                URL_SAFE.encode(wrong).parse::<RecallHandle>(),
                Err(NoHandle)
            );
        }
    }
}
