//! Reads the figures that a broker reports.

use std::collections::BTreeMap;

use minimq_client::Error;
use minimq_protocol::header::MINIMQ_VERSION;

use super::pairs;
use crate::connection::context::Context;

/// The first number of a rate such as "12.3 12.1 11.9".
pub(crate) fn first_rate(table: &BTreeMap<String, String>, key: &str) -> f64 {
    table
        .get(key)
        .and_then(|text| text.split_whitespace().next())
        .and_then(|n| n.parse().ok())
        .unwrap_or(0.0)
}

pub(crate) fn number(table: &BTreeMap<String, String>, key: &str) -> i64 {
    table
        .get(key)
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or(0)
}

/// The version of RocketMQ whose protocol a broker speaks, and its own. They are one word, because scripts split rows at blanks.
pub(crate) fn version(table: &BTreeMap<String, String>) -> String {
    let protocol = table.get("brokerVersionDesc").cloned().unwrap_or_default();
    match table.get(MINIMQ_VERSION) {
        Some(own) => format!("{protocol}/minimq-{own}"),
        None => protocol,
    }
}

/// A broker's settings by key.
pub(crate) async fn config(cx: &Context, addr: &str) -> Result<BTreeMap<String, String>, Error> {
    Ok(pairs(&cx.admin.broker_config(addr).await?))
}
