//! Forwards a transaction check (a broker's question whether to commit or roll back a half message) to a gRPC producer,
//! over that producer's `Telemetry` stream.

use std::sync::Arc;

use minimq_protocol::header::CheckTransactionStateRequest;
use minimq_protocol::{Command, MessageView};
use prost::Message as _;

use crate::sessions::member::Member;
use crate::wire::message;
use crate::wire::resource::added_namespace;
use crate::wire::transaction_id::TransactionId;
use crate::wire::{RecoverTransaction, Resource, TelemetryCommand};

/// An upper bound on the bytes that the topic and the transaction id add to the message.
const CHECK_OVERHEAD: usize = 1024;

/// Forwards the check that a broker has sent for `addressee`. The broker picks any producer of the topic, which may
/// have no stream or no transaction checker. So another producer at this proxy is preferred if it has a stream and has
/// sent transactions.
pub(crate) fn forward_check(
    request: &Command,
    addressee: &Member,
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
    let Ok(mut message) =
        message::from_record(&record, &None, &mut message::HostTextCache::default())
    else {
        return tracing::warn!(
            topic,
            id = header.msg_id,
            "the message of a transaction cannot be unpacked for its check"
        );
    };
    let len = message.encoded_len() + CHECK_OVERHEAD;
    // Returns whether a client has sent transactions, with its stream and its name for the topic. `None` if the client
    // does not publish to the topic, has no stream, or cannot receive a message of this size.
    let stream_of = |member: &Member| {
        let activity = member.activity.lock();
        let requested_name = &activity
            .published
            .get(topic)
            .filter(|_| member.can_receive(len))?
            .requested_name;
        let resource = Resource {
            namespace: added_namespace(requested_name, topic).to_owned(),
            name: requested_name.clone(),
        };
        Some((
            activity.sends_transactions,
            (activity.stream.clone()?, resource),
        ))
    };
    let addressee_stream = stream_of(addressee);
    let best = match &addressee_stream {
        Some((true, _)) => addressee_stream,
        // `max_by_key` returns the last of equals, so the addressee wins a tie.
        _ => all_members()
            .iter()
            .filter_map(|member| stream_of(member))
            .chain(addressee_stream)
            .max_by_key(|(sends, _)| *sends),
    };
    let is_forwarded = best.is_some_and(|(_, (stream, resource))| {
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
    if !is_forwarded {
        tracing::warn!(
            topic,
            id = header.msg_id,
            "no producer with an open stream can be asked about a transaction; the broker asks again"
        );
    }
}
