//! Determines the machine's time zone. It is needed to print local times, and for unique keys, which contain the time
//! since the start of the local month.

use std::ffi::OsString;
use std::sync::OnceLock;

use jiff::tz::{TimeZone, TimeZoneDatabase};

const LOCALTIME: &str = "/etc/localtime";

/// The zone of `TZ`, or of `/etc/localtime`, or UTC. Determined once, as in a Java program.
pub fn local() -> TimeZone {
    static LOCAL: OnceLock<TimeZone> = OnceLock::new();
    LOCAL
        .get_or_init(|| detect_zone().unwrap_or(TimeZone::UTC))
        .clone()
}

/// Returns a warning if `TZ` names an unknown zone. All times are then in UTC.
pub fn problem() -> Option<String> {
    let name = std::env::var_os("TZ")?;
    detect_zone().is_none().then(|| {
        format!(
            "TZ={} names no time zone, so all times are UTC: set a name as Asia/Shanghai or Europe/Berlin",
            name.display()
        )
    })
}

fn detect_zone() -> Option<TimeZone> {
    TimeZone::try_system()
        .ok()
        .or_else(find_in_bundled_database)
}

/// Looks the zone up in the database that is compiled into this program. The machine may lack the zone's file: small
/// container images have few zones, and Debian has the old names (`PRC`, `US/Pacific`) in a separate package.
fn find_in_bundled_database() -> Option<TimeZone> {
    let localtime_target = || std::fs::read_link(LOCALTIME).map(OsString::from).ok();
    let name_or_path = std::env::var_os("TZ").or_else(localtime_target)?;
    let name_or_path = name_or_path.to_str()?.trim_start_matches(':');
    let name = name_or_path
        .rsplit_once("zoneinfo/")
        .map_or(name_or_path, |(_, name)| name);
    TimeZoneDatabase::bundled().get(name).ok()
}
