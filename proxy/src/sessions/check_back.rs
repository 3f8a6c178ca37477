//! Forwards a broker's transaction check to a producer, over its `Telemetry` stream.

use std::sync::Arc;

use minimq_protocol::header::CheckTransactionStateRequest;
use minimq_protocol::{Command, MessageView};
use prost::Message as _;

use crate::sessions::member::Member;
use crate::wire::message;
use crate::wire::resource::added_namespace;
use crate::wire::transaction_id::TransactionId;
use crate::wire::{RecoverTransaction, Resource, TelemetryCommand};

/// An upper bound on the size of a check's topic and transaction id, which are sent with the transaction's message.
const CHECK_OVERHEAD: usize = 1024;

/// The broker addresses the check to an arbitrary producer of the topic, the `addressee`. That producer may have no
/// open stream. If it has never sent a transaction, it may also lack the code that answers checks. In either case, the
/// proxy chooses among all its clients that publish to the topic and have a stream, and prefers one that has sent
/// transactions.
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
    // The topic is left out here, and set below to the name that the chosen client uses.
    let Ok(mut message) =
        message::from_record(&record, &None, &mut message::HostTextCache::default())
    else {
        return tracing::warn!(
            topic,
            id = header.msg_id,
            "the message of a transaction cannot be unpacked for its check"
        );
    };
    let check_len = message.encoded_len() + CHECK_OVERHEAD;
    // Returns `(has sent transactions, (stream, topic as the client names it))`. `None` if the client does not publish
    // to the topic, has no stream, or cannot receive a message of this size.
    let candidate_of = |member: &Member| {
        let activity = member.activity.lock();
        let requested_name = &activity
            .published
            .get(topic)
            .filter(|_| member.can_receive(check_len))?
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
    let addressee_candidate = candidate_of(addressee);
    let best = match &addressee_candidate {
        Some((true, _)) => addressee_candidate,
        // `max_by_key` returns the last of several equal items, so the addressee wins a tie.
        _ => all_members()
            .iter()
            .filter_map(|member| candidate_of(member))
            .chain(addressee_candidate)
            .max_by_key(|(sends_transactions, _)| *sends_transactions),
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
