//! One item of the statistics: code 315.

use std::sync::Arc;

use minimq_common::acl::internal::{AccessLevel, Rights};
use minimq_protocol::Command;
use minimq_protocol::header::ViewBrokerStatsDataRequest;

use crate::base::Refusal;
use crate::services::Broker;
use crate::statistics::NEVER_FED;

use super::context::success;

/// Code 315, for a caller who may see only some topics and groups.
pub(super) fn view_as(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Result<Command, Refusal> {
    if !rights.is_admin() {
        let header: ViewBrokerStatsDataRequest<'_> = request.header()?;
        require_key(rights, header.stats_name, header.stats_key)?;
    }
    view(broker, request)
}

/// Answers code 315 without checking rights.
pub fn view(broker: &Arc<Broker>, request: &Command) -> Result<Command, Refusal> {
    let header: ViewBrokerStatsDataRequest<'_> = request.header()?;
    let name = header.stats_name;
    let key = header.stats_key;
    let found = broker.stats.view(name, key).ok_or_else(|| {
        let hint = if NEVER_FED.contains(&name) {
            ": nothing is counted under this name"
        } else {
            ""
        };
        Refusal::error(format!("The stats <{name}> <{key}> not exist{hint}"))
    })?;
    Ok(success(request).with_body(found.to_wire()))
}

/// A key is `topic` or `topic@group`, except for the totals of the broker.
fn require_key(rights: &Rights, name: &str, key: &str) -> Result<(), Refusal> {
    if name.starts_with("BROKER_") {
        return Ok(());
    }
    // The times of reads may have a queue id in front.
    let key = match key.split_once('@') {
        Some((_, rest)) if name == "GROUP_GET_LATENCY" && rest.contains('@') => rest,
        _ => key,
    };
    match key.split_once('@') {
        Some((topic, group)) => rights.require(AccessLevel::Describe.on_both(group, topic))?,
        None => rights.require([AccessLevel::Describe.on_topic(key)])?,
    }
    Ok(())
}
