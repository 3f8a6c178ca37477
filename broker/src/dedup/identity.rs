//! When two messages are the same. A send and the record that is stored for it have the same identity.

use std::hash::{BuildHasher, Hasher, RandomState};

use minimq_protocol::batch;
use minimq_protocol::crc::body_crc;
use minimq_protocol::internal::dedup::DEDUP_ID;
use minimq_protocol::message::MessageView;
use minimq_protocol::name::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use minimq_protocol::properties::{Properties, name as property};
use minimq_protocol::sys_flag::message::{TRANSACTION_COMMIT, TRANSACTION_NONE, transaction};
use minimq_store::AppendMessage;

use crate::log::records::copy_of;

/// The property that tells apart the messages of a batch that has one id for all of them.
pub(crate) const BATCH_INDEX: &str = "DEDUP_BATCH_INDEX";
/// A message in one of these counts for the topic that it waits for.
pub(super) const WAITING_TOPICS: [&str; 3] = [SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC];

/// Whether any message of a batch takes its id from the `shared` properties.
pub(crate) fn needs_batch_index(shared: Properties<'_>, body: &[u8]) -> bool {
    let lacks_own_id = |record: batch::BatchRecord<'_>| {
        Properties::from_bytes(record.properties)
            .get(DEDUP_ID)
            .is_none()
    };
    shared.get(DEDUP_ID).is_some()
        || shared.get(property::UNIQ_KEY).is_some()
            && batch::records(body).map_while(Result::ok).any(lacks_own_id)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Identity<'m> {
    pub(super) topic: &'m str,
    /// A half message may never be delivered, and its sender needs the offsets of a half message.
    pub(super) is_half: bool,
    id: &'m [u8],
    batch_index: &'m [u8],
    /// `None` with a `DEDUP_ID`. A unique key is not enough: Java keeps it when a message object gets another body.
    body: Option<&'m [u8]>,
}

impl<'m> Identity<'m> {
    /// `None` for a message that is never a repeat: one without an id, a copy that the broker has made, or one that a consumer has
    /// failed on and that is sent on with its properties.
    pub(super) fn of(message: &AppendMessage<'m>) -> Option<Self> {
        let is_in_queue =
            [TRANSACTION_NONE, TRANSACTION_COMMIT].contains(&transaction(message.sys_flag));
        if message.prepared_transaction_offset != 0 || message.reconsume_times > 0 || !is_in_queue {
            return None;
        }
        let mut unique_key = None;
        let mut dedup_id = None;
        let mut real_topic = None;
        let mut batch_index = None;
        for text in [message.properties, message.appended_properties] {
            for (name, value) in Properties::from_bytes(text).iter_bytes() {
                let is = |known: &str| name == known.as_bytes();
                if is(property::UNIQ_KEY) {
                    unique_key = Some(value);
                } else if is(DEDUP_ID) {
                    dedup_id = Some(value);
                } else if is(property::REAL_TOPIC) {
                    real_topic = Some(value);
                } else if is(BATCH_INDEX) {
                    batch_index = Some(value);
                } else if is(property::RETRY_TOPIC) || is(property::ORIGIN_MESSAGE_ID) {
                    return None;
                }
            }
        }
        let topic = if WAITING_TOPICS.contains(&message.topic) {
            str::from_utf8(real_topic?).ok()?
        } else {
            message.topic
        };
        Some(Self {
            topic,
            is_half: message.topic == TRANS_HALF_TOPIC,
            id: dedup_id.or(unique_key)?,
            batch_index: batch_index.unwrap_or_default(),
            body: dedup_id.is_none().then_some(message.body),
        })
    }

    pub(super) fn hash(&self, hasher: &RandomState) -> u64 {
        let mut hasher = hasher.build_hasher();
        hasher.write(self.id);
        hasher.write_i32(self.body.map_or(-1, body_crc));
        hasher.write(self.batch_index);
        hasher.write(self.topic.as_bytes());
        hasher.finish()
    }
}

/// The message that was appended for a record.
pub(super) fn as_appended<B: AsRef<[u8]>>(record: &MessageView<B>) -> AppendMessage<'_> {
    AppendMessage {
        prepared_transaction_offset: record.prepared_transaction_offset(),
        ..copy_of(
            record,
            record.topic(),
            record.queue_id(),
            record.properties().as_bytes(),
        )
    }
}
