//! Wall-clock time in the form that the protocol's timestamps use.

use std::time::{SystemTime, UNIX_EPOCH};

/// Milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// The time in whole milliseconds, rounded up so that no message is delivered early.
pub(crate) fn ms_text(time: std::time::Duration) -> String {
    time.as_nanos().div_ceil(1_000_000).to_string()
}
