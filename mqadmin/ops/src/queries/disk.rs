//! Evaluates a broker's disk usage, a fraction from 0 to 1, from its runtime stats. `mqadmin` needs its own thresholds
//! because Apache RocketMQ brokers report only their usage, and no warnings.

mod forecast;
mod purge;

use std::collections::BTreeMap;

pub use forecast::{Forecast, SetForecast, forecasts};
pub use purge::estimate_reclaim;

/// Usage at or above this is highlighted. By default, brokers start to delete log files at this usage.
pub const HIGH_USAGE: f64 = 0.75;
/// Usage at or above this is shown in red. It also counts as a full disk if the broker does not report `diskFull`.
pub(super) const FULL_USAGE: f64 = 0.88;
/// A usage this close to the broker's limit is an error.
const LIMIT_MARGIN: f64 = 0.05;
/// The usage at which a broker refuses messages, unless it is configured otherwise.
const DEFAULT_LIMIT: f64 = 0.90;

/// The used fraction of the commit log's or the consume queues' disk, whichever is higher.
pub(super) fn usage(stats: &BTreeMap<String, String>) -> f64 {
    ["commitLogDiskRatio", "consumeQueueDiskRatio"]
        .iter()
        .filter_map(|key| stats.get(*key)?.parse().ok())
        .fold(0.0, f64::max)
}

/// The usage at which the broker refuses messages, if `usage` is above it or within `LIMIT_MARGIN` of it.
pub(super) fn limit_if_near(usage: f64, config: &BTreeMap<String, String>) -> Option<f64> {
    // The key accepts both percentages and fractions.
    let limit = match config
        .get("diskSpaceWarningLevelRatio")
        .and_then(|text| text.parse::<f64>().ok())
    {
        Some(value) if value > 1.0 => value / 100.0,
        Some(value) if value > 0.0 => value,
        _ => DEFAULT_LIMIT,
    };
    // A limit of 100 % means no limit: the broker continues until writing fails.
    (limit < 1.0 && usage >= limit - LIMIT_MARGIN).then_some(limit)
}
