//! Authorises requests that refer to messages by log offset, id or receipt handle, by looking up the messages' real
//! topics. The check cannot be left to the handler, because a former master may forward the request to the new master
//! under its own signature.

use std::time::Duration;

use minimq_common::acl::{AccessLevel, Rights};
use minimq_protocol::body::BatchAckRequest;
use minimq_protocol::code::request;
use minimq_protocol::header::{
    AckMessageRequest, ConsumerSendMsgBackRequest, EndTransactionRequest, TRANSACTION_COMMIT,
    TRANSACTION_ROLLBACK, ViewMessageRequest,
};
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::{Command, MessageView};
use minimq_store::consume_queue::entry::entries;
use minimq_store::{Blocking, PhysicalOffset};

use crate::base::{Refusal, may_block};
use crate::consume::receive::MAX_ACKS_PER_REQUEST;
use crate::log::records::log_offset;
use crate::services::Broker;

/// How long a request waits for a newly sent message to reach its consume queue.
const DISPATCH_WAIT: Duration = Duration::from_secs(1);

/// Requires `level` on the messages that `command` refers to. Request codes that are not listed here pass: their
/// handlers check each message that they find.
pub(super) fn require(
    broker: &Broker,
    rights: &Rights,
    level: AccessLevel,
    command: &Command,
) -> Result<(), Refusal> {
    let message = match command.code {
        request::VIEW_MESSAGE_BY_ID => read_message(
            broker,
            command,
            command.header::<ViewMessageRequest>()?.offset,
        )?,
        request::CONSUME_MESSAGE_DIRECTLY => {
            let id = command
                .ext
                .get("msgId")
                .unwrap_or_default()
                .parse::<OffsetId>();
            let id = id.map_err(|error| Refusal::error(error.to_string()))?;
            read_message(broker, command, id.physical_offset)?
        }
        request::CONSUMER_SEND_MSG_BACK => {
            let header: ConsumerSendMsgBackRequest<'_> = command.header()?;
            let message = read_message(broker, command, header.offset)?;
            // For a waiting message, `rights.on_message` below checks only the destination topic. But no consumer can
            // have got such a message yet, so also require the right on the system topic that stores the record.
            rights.require([level.on_topic(message.topic())])?;
            message
        }
        request::END_TRANSACTION => {
            let header: EndTransactionRequest<'_> = command.header()?;
            if !matches!(
                header.commit_or_rollback,
                TRANSACTION_COMMIT | TRANSACTION_ROLLBACK
            ) {
                return Ok(());
            }
            wait_for_replication(broker, header.commit_log_offset);
            broker.transactions.half_of(&header)?
        }
        request::ACK_MESSAGE | request::CHANGE_MESSAGE_INVISIBLETIME => {
            let header: AckMessageRequest<'_> = command.header()?;
            let group_and_topic = (header.consumer_group, header.topic);
            return broker.receives.authorize_handles(
                rights,
                group_and_topic,
                header.queue_id,
                [header.offset],
            );
        }
        request::BATCH_ACK_MESSAGE => return require_batch(broker, rights, command),
        _ => return Ok(()),
    };
    rights.require(rights.on_message(level, &message))?;
    if !rights.is_admin() && !is_in_its_queue(broker, &message)? {
        return Err(message_not_found(
            message.physical_offset(),
            ": no queue has it",
        ));
    }
    Ok(())
}

/// Checks the handles of a batch acknowledgement. A malformed or oversized batch is left to the handler, which refuses
/// it.
fn require_batch(broker: &Broker, rights: &Rights, command: &Command) -> Result<(), Refusal> {
    let mut acks_left = MAX_ACKS_PER_REQUEST;
    for ack in BatchAckRequest::from_json(&command.body)
        .unwrap_or_default()
        .acks
    {
        let offsets = ack
            .offsets()
            .into_iter()
            .flatten()
            .take(acks_left)
            .inspect(|_| acks_left -= 1);
        broker.receives.authorize_handles(
            rights,
            (&ack.group, &ack.topic),
            ack.queue_id,
            offsets,
        )?;
    }
    Ok(())
}

fn message_not_found(log_offset: i64, suffix: &str) -> Refusal {
    Refusal::error(format!(
        "can not find message by the offset, {log_offset}{suffix}"
    ))
}

/// Reads the message at `log_offset`. Refuses the request if there is none: by the time the handler runs, another
/// account's message may have that offset.
fn read_message(
    broker: &Broker,
    command: &Command,
    log_offset: i64,
) -> Result<MessageView, Refusal> {
    wait_for_replication(broker, log_offset);
    let likely_topic = command.ext.get("originTopic").or(command.ext.get("topic"));
    may_block(|| {
        broker
            .archive_reads
            .message_at(&broker.store, log_offset, likely_topic)
    })
    .map_err(|error| message_not_found(log_offset, &format!(": {error}")))?
    .ok_or_else(|| message_not_found(log_offset, ""))
}

/// On a former master that still forwards requests, or on a slave of an elected set, waits briefly for the record,
/// which may not have been replicated from the master yet.
fn wait_for_replication(broker: &Broker, log_offset: i64) {
    if broker.forwarding.open_since().is_some()
        || broker.config.get().is_slave() && broker.role.uses_elections()
    {
        wait_for_dispatch(broker, log_offset);
    }
}

fn wait_for_dispatch(broker: &Broker, log_offset: i64) {
    let dispatcher = broker.store.dispatcher();
    let end = PhysicalOffset(log_offset.saturating_add(1));
    if dispatcher.position() < end {
        may_block(|| dispatcher.wait_for(end, DISPATCH_WAIT));
    }
}

/// Whether a consume queue entry points to this record, which proves that the broker wrote it.
///
/// Without this check, a producer could embed a forged record in a message body and request its offset. The forgery
/// would pass authorisation by naming the producer's own topic. Yet its length could cover other accounts' records, or
/// its queue offset could refer to someone else's transaction.
fn is_in_its_queue(broker: &Broker, message: &MessageView) -> Result<bool, Refusal> {
    let at = message.physical_offset();
    let topic = message.topic();
    let offset = message.queue_offset();
    wait_for_dispatch(broker, at);
    let queue = broker.store.queues().get(topic, message.queue_id());
    let queue = queue.filter(|queue| (queue.min_offset()..queue.max_offset()).contains(&offset));
    let mut bytes = Vec::new();
    let is_in_memory =
        queue.is_some_and(|queue| queue.read(offset, 1, &mut bytes, Blocking::Refused).is_ok());
    // Unless the entry in memory points to this record, read the entry from the disk or the archive.
    let log_offset_in_queue = match entries(&bytes)
        .next()
        .filter(|entry| is_in_memory && entry.physical_offset == at)
    {
        Some(entry) => Some(entry.physical_offset),
        None => may_block(|| log_offset(&broker.store, topic, message.queue_id(), offset))?,
    };
    Ok(log_offset_in_queue == Some(at))
}
