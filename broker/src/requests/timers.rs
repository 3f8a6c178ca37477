//! Recalls and lists timed messages: codes 370 and 31004.

use std::sync::Arc;

use minimq_protocol::Command;
use minimq_protocol::header::RecallMessageResponse;

use crate::base::Refusal;
use crate::services::Broker;

use super::context::{Handled, PendingResponse, success};

/// Code 370.
pub(super) fn recall(broker: &Arc<Broker>, request: &Command) -> Result<PendingResponse, Refusal> {
    let (change, id) = broker.waiting.recall(&request.header()?)?;
    let answer = success(request).with_header(&RecallMessageResponse { msg_id: &id });
    Ok(PendingResponse::after(change, answer))
}

/// Code 31004.
pub(super) fn list(broker: &Arc<Broker>, request: &Command) -> Handled {
    let list = broker.waiting.list(&request.header()?)?;
    Ok(success(request).with_body(list.to_wire()))
}
