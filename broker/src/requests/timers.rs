//! The requests that recall and list timers.

use std::sync::Arc;

use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::Command;
use minimq_protocol::header::{GetWaitingMessagesRequest, RecallMessageResponse};
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::name::MSG_REGION;

use super::context::{Handled, PendingResponse, success};
use crate::base::Refusal;
use crate::log::records::message_at;
use crate::services::Broker;

pub(super) fn recall(broker: &Arc<Broker>, request: &Command) -> Result<PendingResponse, Refusal> {
    let (change, id) = broker.waiting.recall(&request.header()?)?;
    // RocketMQ's Java client traces a recall only if the answer names the region (`DefaultRecallMessageTraceHook` of
    // RocketMQ 5.5.0).
    let answer = success(request)
        .with_header(&RecallMessageResponse { msg_id: &id })
        .with_ext(MSG_REGION, &broker.config.get().broker.region_id);
    Ok(PendingResponse::after(change, answer))
}

pub(super) fn list(broker: &Arc<Broker>, request: &Command, rights: &Rights) -> Handled {
    let header: GetWaitingMessagesRequest<'_> = request.header()?;
    let mut list = broker.waiting.list(&header)?;
    // A retry or dead-letter topic holds messages from other topics, so access is checked for each message. A message
    // that cannot be loaded is left out.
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
