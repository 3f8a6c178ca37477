//! Decides by a stored record whether a send is a repeat. Only a record that consumers get, or have got, makes it one.

use minimq_protocol::code::response;
use minimq_protocol::message::MessageView;
use minimq_protocol::message_id::OffsetId;
use minimq_protocol::name::TIMER_TOPIC;
use minimq_protocol::properties::{Properties, name as property};
use minimq_protocol::timer::{RecallHandle, stored_due_ms};
use minimq_store::{AppendMessage, AppendResult, PhysicalOffset, QueueOffset, ReadError};

use crate::base::Refusal;
use crate::log::records::message_at;
use crate::transaction::{is_rolled_back, real_queue};

use super::identity::{Identity, WAITING_TOPICS, as_appended};
use super::{Dedup, Skip};

/// What the first send of a message was answered with.
#[derive(Clone, Debug)]
pub(crate) struct FirstCopy {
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

    /// Why the record at `at` keeps a message from being stored, if it does. May wait for the disk and for the index.
    pub(super) fn compare(
        &self,
        message: &AppendMessage<'_>,
        window_ms: i64,
        at: i64,
    ) -> Result<Option<Skip>, Refusal> {
        if at < self.store.log().min_offset().get() {
            return Ok(None);
        }
        let record = message_at(&self.store, at).map_err(ReadError::into_store_error)?;
        let (Some(record), Some(identity)) = (record, Identity::of(message)) else {
            return Ok(None);
        };
        let first = as_appended(&record);
        // Read before the outcome is, so that a rollback in between does not pass for a commit.
        let is_open = identity.is_half && !self.has_ended(&record);
        if Identity::of(&first) != Some(identity)
            || self.clock.now_ms() - record.store_timestamp() > window_ms
            || self.store.is_deleted(identity.topic, PhysicalOffset(at))
            || self.log.is_purged(&record)
            || self.is_taken_back(&record, identity)?
        {
            return Ok(None);
        }
        if is_open && !is_same_transaction(&first, message) {
            let why = "another transaction with the DEDUP_ID or the key of this message is open: send it again when that one has ended";
            return Ok(Some(Skip::Refused(Refusal::new(
                response::ILLEGAL_OPERATION,
                why,
            ))));
        }
        let place = AppendResult {
            physical_offset: PhysicalOffset(at),
            queue_offset: QueueOffset(record.queue_offset()),
            size: record.size() as i32,
            store_timestamp: record.store_timestamp(),
        };
        Ok(Some(Skip::Repeat(self.first_copy(&first, place))))
    }

    fn has_ended(&self, half: &MessageView) -> bool {
        self.log.tables().ended.contains(half.queue_offset())
    }

    /// Whether a message was rolled back or recalled.
    fn is_taken_back(&self, record: &MessageView, identity: Identity<'_>) -> Result<bool, Refusal> {
        if identity.is_half && self.has_ended(record) {
            // Without the index the outcome is unknown, and a double is better than a loss.
            return Ok(self.store.indexer().is_none()
                || is_rolled_back(&self.store, record.queue_offset(), self.log.end())?);
        }
        Ok(record.topic() == TIMER_TOPIC && self.waiting.is_recalled(record, identity.topic)?)
    }
}

/// Two transactions cannot share a half message, since the rollback of one would swallow the commit of the other.
fn is_same_transaction(first: &AppendMessage<'_>, second: &AppendMessage<'_>) -> bool {
    let first = Properties::from_bytes(first.properties);
    let second = Properties::from_bytes(second.properties);
    [property::UNIQ_KEY, property::PGROUP]
        .iter()
        .all(|name| first.get(name) == second.get(name))
}
