//! Converts a setting with a unit, such as `dedup.window=2m` or `log.bytes=1GB`, to the number that brokers expect.

use std::time::Duration;

use minimq_common::config::{ByteSize, Reading, Value};
use minimq_protocol::settings::attributes::RESERVE_TIME;

use super::times::{duration, whole_hours};

/// Suffixes of the keys whose values are durations, each with the unit that brokers expect.
const TIME_UNITS: &[(&str, Duration)] = &[
    ("Millis", Duration::from_millis(1)),
    // RocketMQ spells some keys this way.
    ("Mills", Duration::from_millis(1)),
    ("Ms", Duration::from_millis(1)),
    ("dedup.window", Duration::from_secs(1)),
    ("consumeTimeoutMinute", Duration::from_secs(60)),
    ("fileReservedTime", Duration::from_secs(3600)),
    ("deadLetterReserveTime", Duration::from_secs(3600)),
];

/// Any other value is returned as it is, for the broker to judge.
pub fn without_unit(key: &str, value: &str) -> String {
    number(key, value).map_or_else(|| value.to_owned(), |number| number.to_string())
}

fn number(key: &str, value: &str) -> Option<u128> {
    if key == RESERVE_TIME.key {
        // Unlike other times, this one cannot be `0h`: the number 0 selects the broker's default.
        return whole_hours(value);
    }
    if key.ends_with(".bytes") {
        return Some(ByteSize::parse(value, Reading::RunTime).ok()?.0.into());
    }
    let (_, unit) = TIME_UNITS
        .iter()
        .find(|(ending, _)| key.ends_with(ending))?;
    let (length, unit) = (duration(value).ok()?.as_nanos(), unit.as_nanos());
    length.is_multiple_of(unit).then_some(length / unit)
}
