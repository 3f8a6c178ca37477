//! Requests about timed (scheduled) messages that are not delivered yet.

use std::sync::Arc;

use minimq_common::acl::internal::{AccessLevel, Rights};
use minimq_protocol::Command;
use minimq_protocol::header::{GetWaitingMessagesRequest, RecallMessageResponse};
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::properties::name::MSG_REGION;

use crate::base::Refusal;
use crate::log::records::message_at;
use crate::services::Broker;

use super::context::{Handled, PendingResponse, success};

/// Recalls a timed message, so that it is never delivered (code 370).
pub(super) fn recall(broker: &Arc<Broker>, request: &Command) -> Result<PendingResponse, Refusal> {
    let (change, id) = broker.waiting.recall(&request.header()?)?;
    // The stock client traces a recall only if the answer names the region (`DefaultRecallMessageTraceHook` of RocketMQ 5.5.0).
    let answer = success(request)
        .with_header(&RecallMessageResponse { msg_id: &id })
        .with_ext(MSG_REGION, &broker.config.get().broker.region_id);
    Ok(PendingResponse::after(change, answer))
}

/// Lists a topic's pending messages that the caller may read (code 31004).
pub(super) fn list(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let header: GetWaitingMessagesRequest<'_> = request.header()?;
    let mut list = broker.waiting.list(&header)?;
    if rights.checks_each_message_of(header.topic) {
        list.messages.retain(|listed| {
            let id = listed.offset_id.parse::<OffsetId>().ok();
            id.and_then(|id| message_at(&broker.store, id.physical_offset).ok()?)
                .is_some_and(|message| {
                    rights.allows(rights.on_message(AccessLevel::Read, &message))
                })
        });
    }
    Ok(success(request).with_body(list.to_wire()))
}
