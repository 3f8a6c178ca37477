//! Decides by a stored record whether a send is a repeat. Only a record that consumers get, or have got, makes it one.

use minimq_protocol::message::MessageView;
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::name::{TIMER_TOPIC, TRANS_HALF_TOPIC};
use minimq_protocol::properties::{Properties, name as property};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::timer::{RecallHandle, stored_due_ms};
use minimq_store::{AppendMessage, AppendResult, PhysicalOffset, QueueOffset};

use crate::base::Refusal;
use crate::log::records::{append_result_of, message_at};
use crate::transaction::real_queue;

use super::Dedup;
use super::identity::{Identity, WAITING_TOPICS, as_appended, is_commit};

/// What the first send of a message was answered with.
#[derive(Clone, Debug)]
pub(crate) struct FirstCopy {
    /// The answer waits until this is durable.
    pub(crate) place: AppendResult,
    /// It names the master that stored it, which may have been another one.
    pub(crate) id: OffsetId,
    pub(crate) queue_id: i32,
    pub(crate) unique_key: String,
    pub(crate) recall_handle: Option<String>,
}

impl Dedup {
    pub(super) fn first_copy(&self, message: &AppendMessage<'_>, place: AppendResult) -> FirstCopy {
        let properties = Properties::from_bytes(message.properties);
        let waits_for = real_queue(properties).filter(|_| WAITING_TOPICS.contains(&message.topic));
        let (topic, queue_id) = waits_for.unwrap_or((message.topic, message.queue_id));
        let due_ms = stored_due_ms(properties).filter(|_| message.topic == TIMER_TOPIC);
        let broker_name = &self.waiting.identity.name;
        FirstCopy {
            place,
            id: OffsetId {
                host: message.store_host,
                physical_offset: place.physical_offset.get(),
            },
            queue_id,
            unique_key: properties
                .get(property::UNIQ_KEY)
                .unwrap_or_default()
                .to_owned(),
            recall_handle: due_ms
                .and_then(|due_ms| RecallHandle::text(topic, broker_name, due_ms, properties)),
        }
    }

    /// The record at `at`, if it is the first copy of a message. May wait for the disk and for the index.
    pub(super) fn compare(
        &self,
        identity: Identity<'_>,
        window_ms: i64,
        at: i64,
    ) -> Result<Option<FirstCopy>, Refusal> {
        let Some(record) = self.same_message_at(identity, at) else {
            return Ok(None);
        };
        if !self.counts(&record, window_ms) || self.is_taken_back(&record, identity)? {
            return Ok(None);
        }
        let first = as_appended(&record);
        if !is_commit(&first) {
            return Ok(Some(self.first_copy(&first, append_result_of(&record))));
        }
        // The sender needs the offsets of a half message, but it is the commit that has to be durable.
        let half = self.record_at(record.prepared_transaction_offset());
        Ok(half
            .filter(|half| half.topic() == TRANS_HALF_TOPIC)
            .map(|half| FirstCopy {
                place: AppendResult {
                    queue_offset: QueueOffset(half.queue_offset()),
                    ..append_result_of(&record)
                },
                ..self.first_copy(&as_appended(&half), append_result_of(&half))
            }))
    }

    /// The record at `at`, if it has this identity and its topic has not been deleted since.
    pub(super) fn same_message_at(&self, identity: Identity<'_>, at: i64) -> Option<MessageView> {
        self.record_at(at).filter(|record| {
            Identity::of(&as_appended(record)) == Some(identity)
                && !self.store.is_deleted(identity.topic, PhysicalOffset(at))
        })
    }

    /// A record that cannot be read proves nothing, and consumers may not get it either.
    fn record_at(&self, at: i64) -> Option<MessageView> {
        if at < self.store.log().min_offset().get() {
            return None;
        }
        message_at(&self.store, at).ok()?
    }

    /// Whether a record can be a first copy. A half message cannot: its rollback may be on the way.
    pub(super) fn counts(&self, record: &MessageView, window_ms: i64) -> bool {
        record.topic() != TRANS_HALF_TOPIC
            && self.clock.now_ms() - record.store_timestamp() <= window_ms
            && !self.log.is_gone(record)
    }

    /// Whether a message was recalled, or may have been.
    fn is_taken_back(&self, record: &MessageView, identity: Identity<'_>) -> Result<bool, Refusal> {
        if record.topic() != TIMER_TOPIC {
            return Ok(false);
        }
        match self.waiting.is_recalled(record, identity.topic) {
            // The slaves or the index lag, so the producer's next attempt can be judged.
            Err(refusal) if refusal.kind == Some(RefusalKind::TooFewInSync) => Err(refusal),
            recalled => Ok(recalled.unwrap_or(true)),
        }
    }
}
