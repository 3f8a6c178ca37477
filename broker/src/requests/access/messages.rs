//! The rights on the messages that a request names by offset, id or handle. They are checked before the request is dispatched,
//! because a former master passes it on with its own signature.

use std::time::Duration;

use minimq_common::acl::internal::{AccessLevel, Rights};
use minimq_protocol::body::BatchAckRequest;
use minimq_protocol::code::request;
use minimq_protocol::header::{
    AckMessageRequest, ConsumerSendMsgBackRequest, EndTransactionRequest, TRANSACTION_COMMIT,
    TRANSACTION_ROLLBACK, ViewMessageRequest,
};
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::{Command, MessageView};
use minimq_store::consume_queue::entry::entries;
use minimq_store::{Blocking, PhysicalOffset};

use crate::base::{Refusal, may_block};
use crate::consume::receive::MAX_ACKS_PER_REQUEST;
use crate::log::records::log_offset;
use crate::services::Broker;

/// How long a request waits until a message that was just sent is in its queue.
const DISPATCH_WAIT: Duration = Duration::from_secs(1);

/// Other requests find their messages themselves, and their handlers check each.
pub(super) fn require(
    broker: &Broker,
    rights: &Rights,
    level: AccessLevel,
    command: &Command,
) -> Result<(), Refusal> {
    let message = match command.code {
        request::VIEW_MESSAGE_BY_ID => read(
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
            read(broker, command, id.physical_offset)?
        }
        request::CONSUMER_SEND_MSG_BACK => {
            let header: ConsumerSendMsgBackRequest<'_> = command.header()?;
            let message = read(broker, command, header.offset)?;
            // No consumer has got a message that still waits in an internal topic.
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
            wait_for_copy(broker, header.commit_log_offset);
            broker.transactions.half_of(&header)?
        }
        request::ACK_MESSAGE | request::CHANGE_MESSAGE_INVISIBLETIME => {
            let header: AckMessageRequest<'_> = command.header()?;
            let names = (header.consumer_group, header.topic);
            return broker.receives.authorize_handles(
                rights,
                names,
                header.queue_id,
                [header.offset],
            );
        }
        request::BATCH_ACK_MESSAGE => return require_batch(broker, rights, command),
        _ => return Ok(()),
    };
    rights.require(rights.on_message(level, &message))?;
    if !rights.is_admin() && !is_in_its_queue(broker, &message)? {
        return Err(missing(message.physical_offset(), ": no queue has it"));
    }
    Ok(())
}

/// The handler refuses a batch that is damaged or too long.
fn require_batch(broker: &Broker, rights: &Rights, command: &Command) -> Result<(), Refusal> {
    let mut left = MAX_ACKS_PER_REQUEST;
    for ack in BatchAckRequest::from_json(&command.body)
        .unwrap_or_default()
        .acks
    {
        let offsets = ack
            .offsets()
            .into_iter()
            .flatten()
            .take(left)
            .inspect(|_| left -= 1);
        broker.receives.authorize_handles(
            rights,
            (&ack.group, &ack.topic),
            ack.queue_id,
            offsets,
        )?;
    }
    Ok(())
}

fn missing(at: i64, why: &str) -> Refusal {
    Refusal::error(format!("can not find message by the offset, {at}{why}"))
}

/// A missing message is refused here: by the time that the handler looks, another account's message may have that offset.
fn read(broker: &Broker, command: &Command, at: i64) -> Result<MessageView, Refusal> {
    wait_for_copy(broker, at);
    let likely_topic = command.ext.get("originTopic").or(command.ext.get("topic"));
    may_block(|| {
        broker
            .archive_reads
            .message_at(&broker.store, at, likely_topic)
    })
    .map_err(|error| missing(at, &format!(": {error}")))?
    .ok_or_else(|| missing(at, ""))
}

/// A former master may have passed the send on, and has yet to copy the message from its successor.
fn wait_for_copy(broker: &Broker, at: i64) {
    if broker.forwarding.open_since().is_some()
        || broker.config.get().is_slave() && broker.role.uses_elections()
    {
        wait_for_dispatch(broker, at);
    }
}

fn wait_for_dispatch(broker: &Broker, at: i64) {
    let dispatcher = broker.store.dispatcher();
    let end = PhysicalOffset(at.saturating_add(1));
    if dispatcher.position() < end {
        may_block(|| dispatcher.wait_for(end, DISPATCH_WAIT));
    }
}

/// A producer can put what looks like a record into a body. It could name the producer's own topic, and reach into the records behind
/// it or have the queue offset of another's transaction. Only a queue entry shows that the broker has written it.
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
    let entry = match entries(&bytes)
        .next()
        .filter(|entry| is_in_memory && entry.physical_offset == at)
    {
        Some(entry) => Some(entry.physical_offset),
        None => may_block(|| log_offset(&broker.store, topic, message.queue_id(), offset))?,
    };
    Ok(entry == Some(at))
}
