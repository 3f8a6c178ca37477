//! Reads a broker's configuration, and parses values from its runtime stats, a table of strings by name.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::header::MINIMQ_VERSION;

use super::parse_properties;
use crate::connection::context::Context;

/// Parses the first number of a value such as "12.3 12.1 11.9", which lists a rate over increasingly long time windows.
/// Returns 0 if the value is absent or malformed.
pub fn first_rate(stats: &BTreeMap<String, String>, key: &str) -> f64 {
    stats
        .get(key)
        .and_then(|text| text.split_whitespace().next())
        .and_then(|n| n.parse().ok())
        .unwrap_or(0.0)
}

/// Parses an integer value; 0 if it is absent or malformed.
pub fn number(stats: &BTreeMap<String, String>, key: &str) -> i64 {
    stats
        .get(key)
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(0)
}

/// The RocketMQ protocol version that a broker speaks, followed by its mini-MQ version if it has one. The result has no
/// spaces, because scripts split rows at them.
pub fn version(stats: &BTreeMap<String, String>) -> String {
    let protocol = stats.get("brokerVersionDesc").cloned().unwrap_or_default();
    match stats.get(MINIMQ_VERSION) {
        Some(minimq_version) => format!("{protocol}/minimq-{minimq_version}"),
        None => protocol,
    }
}

pub async fn config(cx: &Context, addr: &str) -> Result<BTreeMap<String, String>, Error> {
    Ok(parse_properties(&cx.admin.broker_config(addr).await?))
}
