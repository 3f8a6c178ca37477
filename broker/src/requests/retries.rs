//! Requests about messages whose consumption has failed: consumers send them back for a retry, and operators list and
//! handle dead letters.

use std::sync::Arc;

use minimq_common::acl::Rights;
use minimq_protocol::Command;
use minimq_protocol::header::{
    ConsumerSendMsgBackRequest, GetDeadLettersRequest, HandleDeadLettersResponse, LAST_ERROR,
    ranges_text,
};

use super::context::{Handled, PendingResponse, success};
use crate::base::Refusal;
use crate::consume::retries::{Attempts, SendBack};
use crate::produce::RECONSUME_LIMIT_VERSION;
use crate::services::Broker;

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
        // The client's retry limit is honoured only from RocketMQ client version 3.4.9 on.
        max_reconsume_times: header
            .max_reconsume_times
            .filter(|_| request.version >= RECONSUME_LIMIT_VERSION),
        unit_mode: header.unit_mode,
        error: request.ext.get(LAST_ERROR),
        attempts: Attempts::OneMore,
    })?;
    Ok(PendingResponse::after(change, success(request)))
}

pub(super) fn dead_letters(broker: &Arc<Broker>, request: &Command) -> Handled {
    let header: GetDeadLettersRequest<'_> = request.header()?;
    let unhandled = broker.retries.unhandled_letters(header.group)?;
    Ok(success(request).with_body(ranges_text(&unhandled)))
}

pub(super) fn handle_dead_letters(
    broker: &Arc<Broker>,
    request: &Command,
    rights: &Rights,
) -> Result<PendingResponse, Refusal> {
    let (change, count) = broker.retries.handle_letters(&request.header()?, rights)?;
    let answer = success(request).with_header(&HandleDeadLettersResponse { count });
    Ok(PendingResponse::after(change, answer))
}
