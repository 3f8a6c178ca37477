//! The range of the time limits and periods that an application can set.

use std::time::Duration;

use crate::error::{Error, Result};

/// Stands for all longer times. It can be multiplied and added to an `Instant`, where `Duration::MAX` would panic.
pub(crate) const FOREVER: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// The resolution of timers.
const MIN_TIME: Duration = Duration::from_millis(1);

/// The time to use for a setting. Refuses one with which every call would fail, or a periodic task would never rest.
pub(crate) fn checked(setting: &'static str, time: Duration) -> Result<Duration> {
    if time < MIN_TIME {
        return Err(Error::invalid(setting, "must be at least 1 ms"));
    }
    Ok(time.min(FOREVER))
}
