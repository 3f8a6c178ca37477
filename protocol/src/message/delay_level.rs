//! The delay levels in the broker's setting `messageDelayLevel` (`ScheduleMessageService` of RocketMQ 4.9.8).

/// The default levels of RocketMQ.
pub const DEFAULT: &str = "1s 5s 10s 30s 1m 2m 3m 4m 5m 6m 7m 8m 9m 10m 20m 30m 1h 2h";

/// The delays of all levels, starting with level 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelayLevels(Vec<i64>);

/// An item of the setting that is not a valid delay.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "delay level {level} is \"{item}\": a whole number and one of s, m, h, d was expected, items apart by one blank"
)]
pub struct DelayLevelError {
    /// The level, from 1.
    pub level: usize,
    pub item: String,
}

impl DelayLevels {
    /// Reads `1s 5s 10s …`; blanks at the end are ignored.
    pub fn parse(text: &str) -> Result<Self, DelayLevelError> {
        text.trim_end_matches(' ')
            .split(' ')
            .enumerate()
            .map(|(index, item)| {
                parse_delay_ms(item).ok_or_else(|| DelayLevelError {
                    level: index + 1,
                    item: item.to_owned(),
                })
            })
            .collect::<Result<_, _>>()
            .map(Self)
    }

    #[must_use]
    pub fn max_level(&self) -> i32 {
        i32::try_from(self.0.len()).unwrap_or(i32::MAX)
    }

    /// The level that applies to a message whose property `DELAY` is `level`. A level above the highest counts as the
    /// highest. `None` if the message is not delayed.
    #[must_use]
    pub fn effective(&self, level: i32) -> Option<i32> {
        (level > 0).then(|| level.min(self.max_level()))
    }

    /// Delay of a level in ms. A level above the highest counts as the highest. `None` if the level is 0 or less.
    #[must_use]
    pub fn delay_ms(&self, level: i32) -> Option<i64> {
        let index = usize::try_from(self.effective(level)? - 1).ok()?;
        self.0.get(index).copied()
    }

    /// When a message stored at `store_timestamp` (ms) is due; `None` if it is not delayed.
    ///
    /// The message's consume queue entry stores this time in place of the tag hash.
    #[must_use]
    pub fn due(&self, level: i32, store_timestamp: i64) -> Option<i64> {
        Some(store_timestamp.saturating_add(self.delay_ms(level)?))
    }

    /// Levels and their delays in ms, from level 1.
    pub fn iter(&self) -> impl Iterator<Item = (i32, i64)> + '_ {
        (1..).zip(self.0.iter().copied())
    }
}

impl Default for DelayLevels {
    fn default() -> Self {
        let (s, m, h) = (1000, 60_000, 3_600_000);
        let minutes = (1..=10).map(|minutes| minutes * m);
        Self(
            [s, 5 * s, 10 * s, 30 * s]
                .into_iter()
                .chain(minutes)
                .chain([20 * m, 30 * m, h, 2 * h])
                .collect(),
        )
    }
}

fn parse_delay_ms(item: &str) -> Option<i64> {
    let unit = item.chars().last()?;
    let unit_ms = match unit {
        's' => 1000,
        'm' => 60_000,
        'h' => 3_600_000,
        'd' => 86_400_000,
        _ => return None,
    };
    item.strip_suffix(unit)?
        .parse::<i64>()
        .ok()?
        .checked_mul(unit_ms)
}
