//! Evaluates a broker's disk usage from its runtime stats. mini-MQ brokers also warn by themselves, but RocketMQ
//! brokers only report their usage.

mod forecast;
mod purge;

use std::collections::BTreeMap;

pub(crate) use forecast::{Forecast, forecasts};
pub(crate) use purge::space_after_purge;

/// Usage at or above this fraction is highlighted. Brokers start to delete at 0.75 and refuse messages at 0.90.
pub(crate) const HIGH: f64 = 0.75;
pub(super) const FULL: f64 = 0.88;
/// A usage this close to the broker's limit is an error.
const LIMIT_MARGIN: f64 = 0.05;
const DEFAULT_LIMIT: f64 = 0.90;

/// The used fraction of the commit log's or the consume queues' disk, whichever is higher.
pub(super) fn usage(stats: &BTreeMap<String, String>) -> f64 {
    ["commitLogDiskRatio", "consumeQueueDiskRatio"]
        .iter()
        .filter_map(|key| stats.get(*key)?.parse().ok())
        .fold(0.0, f64::max)
}

/// The usage at which a broker with this configuration refuses messages, if `usage` is near it.
pub(super) fn near_limit(usage: f64, config: &BTreeMap<String, String>) -> Option<f64> {
    // The key accepts both percentages and fractions.
    let limit = match config
        .get("diskSpaceWarningLevelRatio")
        .and_then(|text| text.parse::<f64>().ok())
    {
        Some(value) if value > 1.0 => value / 100.0,
        Some(value) if value > 0.0 => value,
        _ => DEFAULT_LIMIT,
    };
    // A limit of 100 % means that there is none: the broker continues until writing fails.
    (limit < 1.0 && usage >= limit - LIMIT_MARGIN).then_some(limit)
}
