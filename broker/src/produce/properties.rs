//! Rewrites a message's encoded properties for storage: removes `WAIT`, and adds the broker's properties
//! (`SendMessageProcessor` of RocketMQ 4.9.8). The same pass extracts the properties that control how the message is
//! handled.

use std::ops::Range;

use minimq_protocol::header::is_true;
use minimq_protocol::message::dedup::DEDUP_ID;
use minimq_protocol::message::properties::{NAME_SEPARATOR, PAIR_SEPARATOR, name, priority_of};
use minimq_protocol::message::timer::{WISHES as TIMER_PROPERTY_NAMES, Wish as TimerProperty};

use crate::base::Refusal;
use crate::waiting::invalid_timer_value;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rewritten {
    /// The range of the buffer that holds the rewritten properties.
    pub(crate) text: Range<usize>,
    /// 0 for none.
    pub(crate) delay_level: i32,
    pub(crate) is_half: bool,
    /// The message has a sharding key, and so is consumed in order.
    pub(crate) ordered: bool,
    pub(crate) expects_reply: bool,
    /// The message requests a delivery time.
    pub(crate) is_timed: bool,
    pub(crate) priority: Option<i32>,
    pub(crate) has_dedup_id: bool,
    /// One of the overrides has replaced or removed an existing property.
    pub(crate) has_replaced: bool,
}

/// Appends the stored form of `text` to `buffer`. Malformed and empty properties are dropped, as in RocketMQ.
/// `overrides` are added at the end and replace properties of the same name; an empty value removes the property.
pub(crate) fn rewrite(
    text: &[u8],
    overrides: &[(&str, &str)],
    buffer: &mut Vec<u8>,
) -> Result<Rewritten, Refusal> {
    let output_start = buffer.len();
    let mut is_half = false;
    let mut ordered = false;
    let mut delay = None;
    let mut pair_start = 0;
    let mut expects_reply = false;
    let mut is_timed = false;
    let mut priority = None;
    let mut has_dedup_id = false;
    let mut has_replaced = false;
    for pair_end in memchr::memchr_iter(PAIR_SEPARATOR, text).chain([text.len()]) {
        let pair = text.get(pair_start..pair_end).unwrap_or_default();
        pair_start = pair_end + 1;
        let Some(at) = pair.iter().position(|byte| *byte == NAME_SEPARATOR) else {
            continue;
        };
        let name = &pair[..at];
        let value = &pair[at + 1..];
        if name.is_empty() || value.is_empty() {
            if let Some(timer_name) = TIMER_PROPERTY_NAMES
                .iter()
                .find(|timer_name| timer_name.as_bytes() == name)
            {
                return Err(invalid_timer_value(TimerProperty {
                    name: timer_name,
                    value,
                }));
            }
            continue;
        }
        // With `WAIT=false`, RocketMQ confirms a send before the flush and the copies. We do not obey it, because some
        // clients set it unasked, such as the starter for Spring Boot 2.1.1 to 2.2.1.
        if name == name::WAIT.as_bytes() {
            continue;
        }
        if name == name::DELAY.as_bytes() {
            delay = Some(value);
        } else if name == name::TRAN_MSG.as_bytes() {
            is_half = is_true(value);
        } else if name == name::SHARDING_KEY.as_bytes() {
            ordered = true;
        } else if name == name::REPLY_TO_CLIENT.as_bytes() {
            expects_reply = true;
        } else if name == DEDUP_ID.as_bytes() {
            has_dedup_id = true;
        } else if name == name::PRIORITY.as_bytes() {
            priority = str::from_utf8(value).ok().and_then(priority_of);
        } else if TIMER_PROPERTY_NAMES
            .iter()
            .any(|timer_name| timer_name.as_bytes() == name)
        {
            is_timed = true;
        }
        if overrides.iter().all(|(added, _)| added.as_bytes() != name) {
            buffer.extend_from_slice(pair);
            buffer.push(PAIR_SEPARATOR);
        } else {
            has_replaced = true;
        }
    }
    for (name, value) in overrides.iter().filter(|(_, value)| !value.is_empty()) {
        buffer.extend_from_slice(name.as_bytes());
        buffer.push(NAME_SEPARATOR);
        buffer.extend_from_slice(value.as_bytes());
        buffer.push(PAIR_SEPARATOR);
    }
    // Remove the separator after the last pair, as RocketMQ 4.9.1 and later do. That byte could push the properties
    // over their length limit.
    if buffer.len() > output_start {
        buffer.pop();
    }
    let delay_level = match delay {
        Some(value) => parse_delay_level(value)?,
        None => 0,
    };
    Ok(Rewritten {
        text: output_start..buffer.len(),
        delay_level,
        is_half,
        ordered,
        expects_reply,
        is_timed,
        priority,
        has_dedup_id,
        has_replaced,
    })
}

fn parse_delay_level(value: &[u8]) -> Result<i32, Refusal> {
    let text = std::str::from_utf8(value).unwrap_or_default();
    text.parse().map_err(|_| {
        Refusal::error(format!(
            "property DELAY is \"{}\", it must be a number",
            String::from_utf8_lossy(value)
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten(text: &str, overrides: &[(&str, &str)]) -> (String, Rewritten) {
        let mut buffer = b"before".to_vec();
        let found = rewrite(text.as_bytes(), overrides, &mut buffer).unwrap();
        (
            String::from_utf8(buffer[found.text.clone()].to_vec()).unwrap(),
            found,
        )
    }

    #[test]
    fn the_property_wait_is_removed_and_the_cluster_is_added() {
        let (text, found) = rewritten(
            "a\u{1}b\u{2}WAIT\u{1}false\u{2}TAGS\u{1}t\u{2}",
            &[("CLUSTER", "C1")],
        );
        assert_eq!(text, "a\u{1}b\u{2}TAGS\u{1}t\u{2}CLUSTER\u{1}C1");
        assert!(!found.is_half);
    }

    #[test]
    fn invalid_properties_are_dropped_and_added_ones_replace_others() {
        let (text, _) = rewritten(
            "x\u{2}\u{2}a\u{1}\u{2}b\u{1}c\u{1}d\u{2}CLUSTER\u{1}mine",
            &[("CLUSTER", "C1")],
        );
        assert_eq!(text, "b\u{1}c\u{1}d\u{2}CLUSTER\u{1}C1");
        assert_eq!(rewritten("WAIT\u{1}true", &[]).0, "");
    }

    #[test]
    fn delay_levels_must_be_numbers() {
        assert_eq!(rewritten("DELAY\u{1}-1\u{2}", &[]).1.delay_level, -1);
        for bad in ["abc", "99999999999", " 1"] {
            assert!(
                rewrite(format!("DELAY\u{1}{bad}").as_bytes(), &[], &mut Vec::new()).is_err(),
                "{bad}"
            );
        }
    }
}
