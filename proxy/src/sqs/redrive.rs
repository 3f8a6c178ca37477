//! Moves a message that was received too often to its queue's dead-letter queue, with the rights of the consumer that
//! would have got it. The message is deleted only after its copy is stored.

use minimq_common::sqs::{QueueName, Redrive};
use minimq_protocol::message::dedup::{DEDUP_ID, DEDUP_MARK};
use minimq_protocol::wire::aws_signature::hash;

use crate::calls::call::Call;
use crate::calls::send::store;
use crate::calls::settle::Settlement;
use crate::sessions::ack_batches::AckBatches;
use crate::sqs::attributes::{SOURCE_TOPIC, property};
use crate::sqs::send::validate;
use crate::sqs::settle::settle;
use crate::wire::status::{Refusal, Result, code};
use crate::wire::{Message, Resource, SystemProperties, Time};

pub(super) fn is_due(policy: &Redrive, message: &Message) -> bool {
    let attempt = message
        .system_properties
        .as_ref()
        .and_then(|system| system.delivery_attempt);
    attempt.is_some_and(|attempt| i64::from(attempt) > policy.max_receives)
}

/// After an error the message stays in its queue, and a later receive tries again. `set` is the broker set that has it.
pub(super) async fn redrive(
    call: &Call,
    queue: &QueueName,
    policy: &Redrive,
    set: &str,
    message: Message,
) -> Result<()> {
    let system = message.system_properties.as_ref();
    let handle = system
        .and_then(|system| system.receipt_handle.clone())
        .unwrap_or_default();
    let settlement = match store_copy(call, copy_of(message, queue, set, &policy.topic)).await {
        Ok(()) => Settlement::Acknowledge,
        Err(refusal) if may_pass(&refusal) => return Err(refusal),
        // It would fail again, and hold up its message group for ever. The group's own dead letters take any message,
        // and the cluster's health reports them.
        Err(refusal) => {
            let reason = format!(
                "the dead-letter queue {} has not taken it: {}",
                policy.topic,
                refusal.reason()
            );
            tracing::warn!(
                topic = queue.topic(),
                "a dead letter of the group, since {reason}"
            );
            Settlement::Reject {
                reason: Some(reason),
            }
        }
    };
    settle(call, queue, &handle, &settlement, &AckBatches::default()).await
}

fn may_pass(refusal: &Refusal) -> bool {
    refusal.code == code::TOO_MANY_REQUESTS || refusal.code >= code::INTERNAL_SERVER_ERROR
}

async fn store_copy(call: &Call, copy: Message) -> Result<()> {
    let mut charge = call.context.memory.new_request();
    store(call, validate(call, &copy, &mut charge).await?)
        .await
        .map(drop)
}

fn copy_of(mut message: Message, source: &QueueName, set: &str, topic: &str) -> Message {
    let system = message.system_properties.take().unwrap_or_default();
    // The sender's deduplication id may have come with several messages over time. This one names only the original, so
    // a repeated move stores nothing, and no other is mistaken for one.
    let stored_ms = system.store_timestamp.as_ref().map(Time::ms);
    let position = format!(
        "{source} {set} {} {:?} {stored_ms:?}",
        system.queue_id, system.queue_offset
    );
    let mut properties = message.user_properties;
    properties.retain(|property| ![DEDUP_ID, DEDUP_MARK, SOURCE_TOPIC].contains(&&*property.key));
    properties.extend([
        property(DEDUP_ID, hash(position.as_bytes())),
        property(SOURCE_TOPIC, source.topic().to_owned()),
    ]);
    Message {
        topic: Resource::named(topic),
        user_properties: properties,
        system_properties: Some(SystemProperties {
            message_id: system.message_id,
            tag: system.tag,
            keys: system.keys,
            message_group: system.message_group,
            trace_context: system.trace_context,
            born_host: system.born_host,
            born_timestamp: system.born_timestamp,
            ..Default::default()
        }),
        body: message.body,
    }
}
