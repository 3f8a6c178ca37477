//! The range of the time limits and periods that an application can set.

use std::time::Duration;

use crate::error::{Error, Result};

/// The cap on all durations, which in effect means "never". Unlike `Duration::MAX`, it can be multiplied and added to
/// an `Instant` without a panic.
pub(crate) const FOREVER: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// The resolution of timers.
const MIN_TIME: Duration = Duration::from_millis(1);

/// Caps a setting's duration at `FOREVER`. Refuses less than 1 ms, because every call would then time out or a periodic
/// task would spin.
pub(crate) fn checked(setting: &'static str, time: Duration) -> Result<Duration> {
    if time < MIN_TIME {
        return Err(Error::invalid(setting, "must be at least 1 ms"));
    }
    Ok(time.min(FOREVER))
}
