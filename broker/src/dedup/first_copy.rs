//! Decides whether a record that a window has found by its hash is the first copy of a send. A record counts only if
//! consumers have got it or will get it.

use minimq_protocol::message::MessageView;
use minimq_protocol::message::id::OffsetId;
use minimq_protocol::message::properties::{Properties, name as property};
use minimq_protocol::message::timer::{RecallHandle, stored_due_ms};
use minimq_protocol::name::{TIMER_TOPIC, TRANS_HALF_TOPIC};
use minimq_protocol::refusal::RefusalKind;
use minimq_store::{AppendMessage, AppendResult, PhysicalOffset, QueueOffset};

use super::Dedup;
use super::identity::{Identity, WAITING_TOPICS, as_appended, is_commit};
use crate::base::Refusal;
use crate::log::records::{append_result_of, message_at};
use crate::transaction::real_queue;

/// The result of the first send of a message. A duplicate send is answered with the same values.
#[derive(Clone, Debug)]
pub(crate) struct FirstCopy {
    /// The record's position in the log. The answer waits until the record is durable.
    pub(crate) position: AppendResult,
    /// The message id. It contains the address of the master that stored the record, which may be a former master.
    pub(crate) id: OffsetId,
    pub(crate) queue_id: i32,
    pub(crate) unique_key: String,
    pub(crate) recall_handle: Option<String>,
}

impl Dedup {
    pub(super) fn first_copy(
        &self,
        message: &AppendMessage<'_>,
        position: AppendResult,
    ) -> FirstCopy {
        let properties = Properties::from_bytes(message.properties);
        // A waiting message is in a system topic. The answer must name its destination queue instead.
        let destination =
            real_queue(properties).filter(|_| WAITING_TOPICS.contains(&message.topic));
        let (topic, queue_id) = destination.unwrap_or((message.topic, message.queue_id));
        let due_ms = stored_due_ms(properties).filter(|_| message.topic == TIMER_TOPIC);
        let broker_name = &self.waiting.identity.name;
        FirstCopy {
            position,
            id: OffsetId {
                host: message.store_host,
                physical_offset: position.physical_offset.get(),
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

    /// The record at `log_offset`, if it is the first copy of the message with `identity`. May block on the disk and on
    /// the key index.
    pub(super) fn first_copy_at(
        &self,
        identity: Identity<'_>,
        window_ms: i64,
        log_offset: i64,
    ) -> Result<Option<FirstCopy>, Refusal> {
        let Some(record) = self.same_message_at(identity, log_offset) else {
            return Ok(None);
        };
        if !self.can_be_first_copy(&record, window_ms) || self.may_be_recalled(&record, identity)? {
            return Ok(None);
        }
        let stored = as_appended(&record);
        if !is_commit(&stored) {
            return Ok(Some(self.first_copy(&stored, append_result_of(&record))));
        }
        // The record is a committed transactional message. Answer with the id and queue offset of its half message,
        // which the sender needs to end the transaction. Keep the commit's log position, since the answer waits until
        // the commit is durable.
        let half = self.record_at(record.prepared_transaction_offset());
        Ok(half
            .filter(|half| half.topic() == TRANS_HALF_TOPIC)
            .map(|half| FirstCopy {
                position: AppendResult {
                    queue_offset: QueueOffset(half.queue_offset()),
                    ..append_result_of(&record)
                },
                ..self.first_copy(&as_appended(&half), append_result_of(&half))
            }))
    }

    /// The record at `log_offset`, if it has this identity and its topic has not been deleted since.
    pub(super) fn same_message_at(
        &self,
        identity: Identity<'_>,
        log_offset: i64,
    ) -> Option<MessageView> {
        self.record_at(log_offset).filter(|record| {
            Identity::from_message(&as_appended(record)) == Some(identity)
                && !self
                    .store
                    .is_deleted(identity.topic, PhysicalOffset(log_offset))
        })
    }

    /// `None` if the record is deleted or unreadable. The send is then stored again, since consumers may not be able to
    /// read the record either.
    fn record_at(&self, log_offset: i64) -> Option<MessageView> {
        if log_offset < self.store.log().min_offset().get() {
            return None;
        }
        message_at(&self.store, log_offset).ok()?
    }

    /// Whether a record is within the deduplication window and still retained. A half message never qualifies, because
    /// it may yet be rolled back.
    pub(super) fn can_be_first_copy(&self, record: &MessageView, window_ms: i64) -> bool {
        record.topic() != TRANS_HALF_TOPIC
            && self.clock.now_ms() - record.store_timestamp() <= window_ms
            && !self.log.is_gone(record)
    }

    /// If it cannot be determined whether a timer was recalled, it counts as recalled, so that the new send is stored.
    fn may_be_recalled(
        &self,
        record: &MessageView,
        identity: Identity<'_>,
    ) -> Result<bool, Refusal> {
        if record.topic() != TIMER_TOPIC {
            return Ok(false);
        }
        match self.waiting.is_recalled(record, identity.topic) {
            // If the check has failed only because the slaves or the key index lag, refuse the send instead, so that
            // the producer retries when they have caught up.
            Err(refusal) if refusal.kind == Some(RefusalKind::TooFewInSync) => Err(refusal),
            recalled => Ok(recalled.unwrap_or(true)),
        }
    }
}
