//! Reads a broker's answer to a send.

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::code::response;
use minimq_protocol::header::SendMessageResponse;
use minimq_protocol::message::dedup;
use minimq_protocol::message::dedup::PLACEMENTS;

use crate::error::answers::header_of;
use crate::error::unconfirmed::UnconfirmedReason;
use crate::error::{Error, Result};
use crate::receipt::{Placement, SendReceipt};
use crate::settings::Settings;

/// `Ok` only if the broker has confirmed the send.
pub(super) fn read_answer(
    settings: &Settings,
    addr: &str,
    answer: &Command,
    unique_keys: &str,
    queue: &MessageQueue,
) -> Result<SendReceipt> {
    let unconfirmed = UnconfirmedReason::from_code(answer.code);
    if answer.code != response::SUCCESS && unconfirmed.is_none() {
        return Err(Error::refused(addr, answer));
    }
    let header: SendMessageResponse = header_of(addr, answer)?;
    let mut receipt = SendReceipt {
        id: unique_keys.to_owned(),
        offset_id: header.msg_id.to_owned(),
        queue: MessageQueue {
            topic: settings.strip_namespace(&queue.topic).into_owned(),
            broker_name: queue.broker_name.clone(),
            queue_id: header.queue_id,
        },
        queue_offset: header.queue_offset,
        transaction_id: header.transaction_id.map(str::to_owned),
        recall_handle: answer.ext.get("recallHandle").map(str::to_owned),
        placements: Vec::new(),
    };
    if let Some(placements) = answer.ext.get(PLACEMENTS) {
        read_placements(&mut receipt, placements);
    }
    match unconfirmed {
        None => Ok(receipt),
        Some(reason) => Err(Error::Unconfirmed {
            reason,
            receipt: Box::new(receipt),
        }),
    }
}

fn read_placements(receipt: &mut SendReceipt, text: &str) {
    let parsed = Vec::from_iter(text.split(',').map_while(dedup::Placement::parse));
    // Only a duplicate has a `first_key`: the id of its first copy, which replaces the id that was sent.
    if parsed.iter().any(|one| one.first_key.is_some()) {
        let ids = parsed.iter().zip(receipt.id.split(','));
        receipt.id = Vec::from_iter(ids.map(|(one, sent_id)| one.id_for(sent_id))).join(",");
    }
    let placements = parsed.iter().map(|one| Placement {
        queue_id: one.queue_id,
        queue_offset: one.queue_offset,
        is_duplicate: one.first_key.is_some(),
    });
    receipt.set_placements(&Vec::from_iter(placements));
}
