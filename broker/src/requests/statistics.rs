//! One item of the statistics: code 315.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::header::ViewBrokerStatsDataRequest;

use crate::base::Refusal;
use crate::services::Broker;
use crate::statistics::NEVER_FED;

use super::context::success;

/// Code 315.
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
