//! Handles `VIEW_BROKER_STATS_DATA`, which returns one counter's sum and rate over the last minute, hour and day. A
//! counter is identified by a name, such as `GROUP_GET_LATENCY`, and a key, such as `topic@group`.

use std::sync::Arc;

use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::Command;
use minimq_protocol::header::ViewBrokerStatsDataRequest;

use super::context::success;
use crate::base::Refusal;
use crate::services::Broker;
use crate::statistics::UNUSED_STATS_NAMES;

pub(super) fn view_with_rights(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Result<Command, Refusal> {
    if !rights.is_admin() {
        let header: ViewBrokerStatsDataRequest<'_> = request.header()?;
        require_rights_on_key(rights, header.stats_name, header.stats_key)?;
    }
    view(broker, request)
}

/// Returns the requested counter without checking access rights.
pub(crate) fn view(broker: &Arc<Broker>, request: &Command) -> Result<Command, Refusal> {
    let header: ViewBrokerStatsDataRequest<'_> = request.header()?;
    let name = header.stats_name;
    let key = header.stats_key;
    let found = broker.stats.view(name, key).ok_or_else(|| {
        let hint = if UNUSED_STATS_NAMES.contains(&name) {
            ": nothing is counted under this name"
        } else {
            ""
        };
        Refusal::error(format!("The stats <{name}> <{key}> not exist{hint}"))
    })?;
    Ok(success(request).with_body(found.to_wire()))
}

/// Requires the rights on what `key` names: `topic` or `topic@group`. Broker-wide counters need none.
fn require_rights_on_key(rights: &Rights, name: &str, key: &str) -> Result<(), Refusal> {
    if name.starts_with("BROKER_") {
        return Ok(());
    }
    // A key of `GROUP_GET_LATENCY` may be `queueId@topic@group`.
    let key = match key.split_once('@') {
        Some((_queue_id, topic_and_group))
            if name == "GROUP_GET_LATENCY" && topic_and_group.contains('@') =>
        {
            topic_and_group
        }
        _ => key,
    };
    match key.split_once('@') {
        Some((topic, group)) => rights.require(AccessLevel::Describe.on_both(group, topic))?,
        None => rights.require([AccessLevel::Describe.on_topic(key)])?,
    }
    Ok(())
}
