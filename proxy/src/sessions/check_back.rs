//! The check-backs of transactions, on their way from a broker to a producer.

use std::sync::Arc;

use minimq_protocol::header::CheckTransactionStateRequest;
use minimq_protocol::{Command, MessageView};
use prost::Message as _;

use crate::sessions::member::Member;
use crate::wire::message;
use crate::wire::resource::added_namespace;
use crate::wire::transaction_id::TransactionId;
use crate::wire::{RecoverTransaction, Resource, TelemetryCommand};

/// The topic and the transaction id of a check-back have fewer bytes.
const CHECK_OVERHEAD: usize = 1024;

/// Passes a broker's question about a transaction on. The broker has chosen any producer of the topic, which may have no stream or
/// no checker. So another one of this proxy gets the question if it suits better.
pub(crate) fn pass_on(
    request: &Command,
    asked: &Member,
    all_members: impl FnOnce() -> Vec<Arc<Member>>,
) {
    let (Ok(header), Ok(record)) = (
        request.header::<CheckTransactionStateRequest<'_>>(),
        MessageView::parse(request.body.clone()),
    ) else {
        return;
    };
    let topic = record.topic();
    let id = TransactionId {
        log_offset: header.commit_log_offset,
        queue_offset: header.tran_state_table_offset,
        broker: header.bname.unwrap_or_default(),
    };
    let Ok(mut message) = message::from_record(&record, &None, &mut message::HostText::default())
    else {
        return tracing::warn!(
            topic,
            id = header.msg_id,
            "the message of a transaction cannot be unpacked for its check"
        );
    };
    let len = message.encoded_len() + CHECK_OVERHEAD;
    let stream_of = |member: &Member| {
        let activity = member.activity.lock();
        let own_name = &activity
            .published
            .get(topic)
            .filter(|_| member.can_take(len))?
            .own_name;
        let resource = Resource {
            namespace: added_namespace(own_name, topic).to_owned(),
            name: own_name.clone(),
        };
        Some((
            activity.sends_transactions,
            (activity.stream.clone()?, resource),
        ))
    };
    let own = stream_of(asked);
    let best = match &own {
        Some((true, _)) => own,
        // Of equals, the last one wins.
        _ => all_members()
            .iter()
            .filter_map(|member| stream_of(member))
            .chain(own)
            .max_by_key(|(sends, _)| *sends),
    };
    let is_passed = best.is_some_and(|(_, (stream, resource))| {
        message.topic = Some(resource);
        let recover = RecoverTransaction {
            message: Some(message),
            transaction_id: id.to_string(),
        };
        stream.try_send(&TelemetryCommand {
            recover_transaction: Some(recover),
            ..Default::default()
        })
    });
    if !is_passed {
        tracing::warn!(
            topic,
            id = header.msg_id,
            "no producer with an open stream can be asked about a transaction; the broker asks again"
        );
    }
}
