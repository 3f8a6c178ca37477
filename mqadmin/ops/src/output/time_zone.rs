//! The time zone in which `mqadmin` prints and parses times.

use std::sync::Once;

use jiff::tz::TimeZone;
use minimq_protocol::time_zone;

/// The machine's time zone. If `TZ` has an unknown value, prints one warning and uses UTC.
pub fn zone() -> TimeZone {
    static WARN_ONCE: Once = Once::new();
    // A captured command sees no variable `TZ`.
    if crate::process::is_captured() {
        return TimeZone::UTC;
    }
    WARN_ONCE.call_once(|| {
        if let Some(problem) = time_zone::problem() {
            super::report::warn(&format!("mqadmin: {problem}"));
        }
    });
    time_zone::local()
}
