//! Requests about messages whose consumption has failed: consumers send them back for a retry, and operators list and
//! handle dead letters.

use std::sync::Arc;

use minimq_common::acl::internal::Rights;
use minimq_protocol::Command;
use minimq_protocol::header::{
    ConsumerSendMsgBackRequest, GetDeadLettersRequest, HandleDeadLettersResponse, LAST_ERROR,
    ranges_text,
};

use crate::base::Refusal;
use crate::consume::retries::{Attempts, SendBack};
use crate::produce::RECONSUME_LIMIT_VERSION;
use crate::services::Broker;

use super::context::{Handled, PendingResponse, success};

/// Schedules a retry of a failed message, or makes it a dead letter (code 36).
pub(super) fn send_back(
    broker: &Arc<Broker>,
    request: &Command,
) -> Result<PendingResponse, Refusal> {
    let header: ConsumerSendMsgBackRequest<'_> = request.header()?;
    let change = broker.retries.send_back(&SendBack {
        group: header.group,
        offset: header.offset,
        likely_topic: header.origin_topic,
        delay_level: header.delay_level,
        max_reconsume_times: header
            .max_reconsume_times
            .filter(|_| request.version >= RECONSUME_LIMIT_VERSION),
        unit_mode: header.unit_mode,
        error: request.ext.get(LAST_ERROR),
        attempts: Attempts::OneMore,
    })?;
    Ok(PendingResponse::after(change, success(request)))
}

/// Returns the offset ranges of a group's unhandled dead letters (code 31005).
pub(super) fn dead_letters(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetDeadLettersRequest<'_> = request.header()?;
    let open = broker.retries.unhandled_letters(header.group)?;
    Ok(success(request).with_body(ranges_text(&open)))
}

/// Replays or discards dead letters (code 31006).
pub(super) fn handle_dead_letters(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Result<PendingResponse, Refusal> {
    let (change, count) = broker.retries.handle_letters(&request.header()?, rights)?;
    let answer = success(request).with_header(&HandleDeadLettersResponse { count });
    Ok(PendingResponse::after(change, answer))
}
