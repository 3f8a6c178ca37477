//! Computes when delayed messages are due (`ScheduleMessageService` of RocketMQ 4.9.8). Until then they wait in an
//! internal topic: `SCHEDULE_TOPIC` if they have a delay level, or `TIMER_TOPIC` if they have an exact delivery time.

use minimq_protocol::message::properties::{Properties, name};
use minimq_protocol::message::{delay_level, timer};
use minimq_protocol::name::TIMER_TOPIC;

use crate::error::StoreError;

/// Topic for delayed messages. Those of level L are in queue L - 1.
pub const SCHEDULE_TOPIC: &str = "SCHEDULE_TOPIC_XXXX";

/// The delays listed in the setting `messageDelayLevel`. The first is level 1.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelayLevels(delay_level::DelayLevels);

impl DelayLevels {
    /// Parses a list of delays such as `1s 5s 10m 2h`.
    ///
    /// # Errors
    /// Returns the first item that is not a number followed by `s`, `m`, `h` or `d`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let levels = delay_level::DelayLevels::parse(text);
        levels.map(Self).map_err(|error| error.item)
    }

    pub(crate) fn parse_setting(text: &str) -> Result<Self, StoreError> {
        Self::parse(text).map_err(|piece| StoreError::Config {
            key: "messageDelayLevel",
            value: text.to_owned(),
            reason: format!("'{piece}' is not a number followed by s, m, h or d"),
        })
    }

    #[must_use]
    pub fn max_level(&self) -> i32 {
        self.0.max_level()
    }

    /// Delay of a message of `level`, ms. For levels that do not exist it is one second, as in RocketMQ.
    #[must_use]
    pub fn delay_ms(&self, level: i32) -> i64 {
        let exists = level <= self.max_level();
        let delay = exists.then(|| self.0.delay_ms(level)).flatten();
        delay.unwrap_or(1_000)
    }

    /// When a delayed message is due, in ms since 1970. Its consume queue entry stores this time in place of the tag
    /// hash. `None` if `topic` is neither of the two internal topics, or if a message in `SCHEDULE_TOPIC` has no level
    /// above 0.
    #[must_use]
    pub fn due_time(
        &self,
        topic: &str,
        properties: Properties<'_>,
        store_timestamp: i64,
    ) -> Option<i64> {
        if topic == TIMER_TOPIC {
            return timer::stored_due_ms(properties);
        }
        if topic != SCHEDULE_TOPIC {
            return None;
        }
        let level = properties.get(name::DELAY)?.parse().ok()?;
        self.0.due(level, store_timestamp)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_levels_go_from_one_second_to_two_hours() {
        let levels =
            DelayLevels::parse("1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h")
                .unwrap();
        assert_eq!(
            (levels.max_level(), levels.delay_ms(1), levels.delay_ms(18)),
            (18, 1_000, 7_200_000)
        );
        assert_eq!(levels.delay_ms(19), 1_000);
    }

    #[test]
    fn the_error_names_the_invalid_piece() {
        assert_eq!(DelayLevels::parse("1s 5x"), Err("5x".into()));
        assert_eq!(DelayLevels::parse("1s  5s"), Err(String::new()));
        assert_eq!(DelayLevels::parse("1s s"), Err("s".into()));
    }

    #[test]
    fn due_time_is_store_time_plus_delay_and_too_high_levels_are_the_highest() {
        let levels = DelayLevels::parse("1s 5s").unwrap();
        let due = |topic, text| levels.due_time(topic, Properties::new(text), 100);
        assert_eq!(due(SCHEDULE_TOPIC, "DELAY\u{1}2"), Some(5_100));
        assert_eq!(due(SCHEDULE_TOPIC, "DELAY\u{1}9"), Some(5_100));
        assert_eq!(due(SCHEDULE_TOPIC, "DELAY\u{1}0"), None);
        assert_eq!(due("T", "DELAY\u{1}2"), None);
    }
}
