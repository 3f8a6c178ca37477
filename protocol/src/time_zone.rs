//! Determines the machine's time zone. It is needed to print local times, and for unique keys, which contain the time
//! since the start of the local month.
//!
//! The rules of the zones are compiled into the program, because the machine may lack a zone's file: small container
//! images have few zones, and Debian has the old names (`PRC`, `US/Pacific`) in a separate package.

use std::sync::OnceLock;

use jiff::tz::TimeZone;

/// The zone of `TZ`, or of `/etc/localtime`, or UTC. Determined once, as in a Java program.
pub fn local() -> TimeZone {
    static LOCAL: OnceLock<TimeZone> = OnceLock::new();
    LOCAL
        .get_or_init(|| TimeZone::try_system().unwrap_or(TimeZone::UTC))
        .clone()
}

/// Returns a warning if `TZ` names an unknown zone. All times are then in UTC.
pub fn problem() -> Option<String> {
    let name = std::env::var_os("TZ")?;
    TimeZone::try_system().is_err().then(|| {
        format!(
            "TZ={} names no time zone, so all times are UTC: set a name as Asia/Shanghai or Europe/Berlin",
            name.display()
        )
    })
}
