//! Determines the machine's time zone. Producers' message ids contain the time since the start of the local month, and
//! output for people shows local times.

use std::ffi::OsString;
use std::sync::OnceLock;

use jiff::tz::{TimeZone, TimeZoneDatabase};

/// The file that defines the machine's time zone.
const LOCALTIME: &str = "/etc/localtime";

/// The zone of `TZ`, or of `/etc/localtime`, or UTC. Determined once, as in a Java program.
pub fn local() -> TimeZone {
    static LOCAL: OnceLock<TimeZone> = OnceLock::new();
    LOCAL
        .get_or_init(|| find().unwrap_or(TimeZone::UTC))
        .clone()
}

/// Returns a message if `TZ` is set to an unknown zone, so that all times are in UTC.
pub fn problem() -> Option<String> {
    let name = std::env::var_os("TZ")?;
    find().is_none().then(|| {
        format!(
            "TZ={} names no time zone, so all times are UTC: set a name as Asia/Shanghai or Europe/Berlin",
            name.display()
        )
    })
}

fn find() -> Option<TimeZone> {
    TimeZone::try_system().ok().or_else(bundled)
}

/// Finds the zone in the program's own data, in case the machine lacks its file: small container images have few
/// zones, and Debian has the old names (`PRC`, `US/Pacific`) in a separate package.
fn bundled() -> Option<TimeZone> {
    let target = || std::fs::read_link(LOCALTIME).map(OsString::from).ok();
    let named = std::env::var_os("TZ").or_else(target)?;
    let named = named.to_str()?.trim_start_matches(':');
    let name = named
        .rsplit_once("zoneinfo/")
        .map_or(named, |(_, name)| name);
    TimeZoneDatabase::bundled().get(name).ok()
}
