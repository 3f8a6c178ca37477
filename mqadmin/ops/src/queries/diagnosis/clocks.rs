//! Finds brokers whose clocks differ from that of the machine that runs `mqadmin`.

use std::collections::BTreeMap;

use minimq_protocol::header::CLOCK_STAT;

use super::{Finding, Severity, finding};
use crate::queries::cluster::Node;

pub(super) fn examine(node: &Node, max_skew_s: u64) -> Option<Finding> {
    // `time_ms` is the local time at which the stats arrived.
    let skew_s = clock_difference_s(node.broker.stats.as_ref().ok()?, node.broker.time_ms)?;
    (skew_s.unsigned_abs() > max_skew_s).then(|| {
        finding(
            Severity::Warning,
            "clocks apart",
            format!(
                "{}: its clock is {skew_s} s from this machine's",
                node.title()
            ),
            "searches by time, delayed messages and retention go by the broker's clock",
            "synchronise the clocks, by NTP for instance",
        )
    })
}

/// Parses an uptime such as `[ 0 days, 0 hours, 10 minutes, 2 seconds ]` into seconds.
fn uptime_s(text: &str) -> Option<i64> {
    let mut sum = 0;
    let mut words = text.split([' ', ',']).filter(|word| !word.is_empty());
    while let Some(word) = words.next() {
        let Ok(count) = word.parse::<i64>() else {
            continue;
        };
        sum += count
            * match words.next()? {
                unit if unit.starts_with("day") => 86_400,
                unit if unit.starts_with("hour") => 3600,
                unit if unit.starts_with("minute") => 60,
                unit if unit.starts_with("second") => 1,
                _ => return None,
            };
    }
    Some(sum)
}

/// By how many seconds a broker's clock is ahead of this machine's; negative if it is behind.
fn clock_difference_s(stats: &BTreeMap<String, String>, local_time_ms: i64) -> Option<i64> {
    if let Some(clock_ms) = stats.get(CLOCK_STAT) {
        return Some((clock_ms.parse::<i64>().ok()? - local_time_ms) / 1000);
    }
    // RocketMQ's brokers tell only their start and their uptime. These add up to their time, unless it was set back.
    let boot_ms: i64 = stats.get("bootTimestamp")?.parse().ok()?;
    let uptime = uptime_s(stats.get("runtime")?)?;
    Some((boot_ms - local_time_ms) / 1000 + uptime)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brokers_clock_is_told_from_its_start_and_its_running_time() {
        assert_eq!(
            uptime_s("[ 1 days, 2 hours, 3 minutes, 4 seconds ]"),
            Some(93_784)
        );
        assert_eq!(uptime_s("[ 4 weeks ]"), None);
        let stats = BTreeMap::from([
            ("bootTimestamp".to_owned(), "1000000000".to_owned()),
            (
                "runtime".to_owned(),
                "[ 0 days, 0 hours, 1 minutes, 40 seconds ]".to_owned(),
            ),
        ]);
        // The broker's clock shows its start time plus 100 s: 1_000_100_000 ms.
        assert_eq!(clock_difference_s(&stats, 1_000_100_000), Some(0));
        assert_eq!(clock_difference_s(&stats, 1_000_040_000), Some(60));
        assert_eq!(clock_difference_s(&BTreeMap::new(), 0), None);

        let mut set_back = stats;
        set_back.insert(CLOCK_STAT.to_owned(), "5000".to_owned());
        assert_eq!(clock_difference_s(&set_back, 5_000), Some(0));
    }
}
