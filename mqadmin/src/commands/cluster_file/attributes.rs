//! The attributes that brokers take. A broker checks them only when it makes a change, which is too late for a file.

use std::ops::RangeInclusive;

use crate::when::whole_hours;

pub(super) struct Attribute(&'static str, Values);

enum Values {
    OneOf(&'static [&'static str]),
    Number(RangeInclusive<i64>),
    Hours,
}

const RATE: Values = Values::Number(1..=i64::MAX);

pub(super) const OF_TOPICS: &[Attribute] = &[
    Attribute("cleanup.policy", Values::OneOf(&["DELETE"])),
    Attribute("dedup.window", Values::Number(1..=7 * 86_400)),
    Attribute(
        "message.type",
        Values::OneOf(&[
            "NORMAL",
            "FIFO",
            "DELAY",
            "TRANSACTION",
            "PRIORITY",
            "MIXED",
            "UNSPECIFIED",
        ]),
    ),
    Attribute("queue.type", Values::OneOf(&["SimpleCQ"])),
    Attribute("reserve.time", Values::Hours),
    Attribute("send.bytes", RATE),
    Attribute("send.rate", RATE),
];
pub(super) const OF_GROUPS: &[Attribute] = &[
    Attribute("priority.factor", Values::Number(0..=100)),
    Attribute("consume.rate", RATE),
];
pub(super) const OF_ACCOUNTS: &[Attribute] = &[
    Attribute("send.rate", RATE),
    Attribute("send.bytes", RATE),
    Attribute("consume.rate", RATE),
];

/// The value as a broker stores it.
pub(super) fn checked(known: &[Attribute], key: &str, value: &str) -> Result<String, String> {
    let Some(Attribute(_, values)) = known.iter().find(|attribute| attribute.0 == key) else {
        return Err(format!(
            "is unknown: use {}",
            Vec::from_iter(known.iter().map(|attribute| attribute.0)).join(", ")
        ));
    };
    let number = value.parse::<i64>().ok();
    let stored = match values {
        Values::OneOf(words) => words.contains(&value).then(|| value.to_owned()),
        Values::Number(range) => number
            .filter(|number| range.contains(number))
            .map(|number| number.to_string()),
        Values::Hours => number
            .or_else(|| whole_hours(value)?.try_into().ok())
            .filter(|hours| *hours >= -1)
            .map(|hours| hours.to_string()),
    };
    let expected = || match values {
        Values::OneOf(words) => format!("one of {}", words.join(", ")),
        Values::Number(range) if *range.end() == i64::MAX => {
            format!("a whole number from {}", range.start())
        }
        Values::Number(range) => {
            format!("a whole number from {} to {}", range.start(), range.end())
        }
        Values::Hours => "whole hours, such as 36, 36h, 30d or 52w".to_owned(),
    };
    stored.ok_or_else(|| format!("is {value:?}, it must be {}", expected()))
}
