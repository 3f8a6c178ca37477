//! Decides whether two messages are the same. They are if they have the same topic and the same `DEDUP_ID`, which the
//! application sets. Without a `DEDUP_ID`, they need the same content and the same `UNIQ_KEY`, which the client library
//! generates. An incoming message and its stored record have the same `Identity`.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hasher, RandomState};

use minimq_protocol::message::crc::body_crc;
use minimq_protocol::message::dedup::DEDUP_ID;
use minimq_protocol::message::properties::{Properties, name as property};
use minimq_protocol::message::sys_flag::message::{
    TRANSACTION_COMMIT, TRANSACTION_NONE, transaction,
};
use minimq_protocol::message::{MessageView, batch, timer};
use minimq_protocol::name::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC};
use minimq_store::AppendMessage;

use super::Rule;
use crate::log::records::copy_of;
use crate::transaction::STARTED_MS_PROPERTY;

/// The property with a message's position in its batch. It tells apart messages that share their batch's id.
pub(crate) const BATCH_INDEX: &str = "DEDUP_BATCH_INDEX";
/// A waiting message is deduplicated under its destination topic.
pub(super) const WAITING_TOPICS: [&str; 3] = [SCHEDULE_TOPIC, TIMER_TOPIC, TRANS_HALF_TOPIC];
/// Properties that clients, proxies and brokers add in transit. Like the timer properties, they can differ between
/// attempts of one send, and are not compared.
const TRANSPORT_PROPERTIES: [&str; 8] = [
    property::WAIT,
    property::CLUSTER,
    property::REAL_TOPIC,
    property::REAL_QID,
    property::TRANSACTION_CHECK_TIMES,
    property::TRAN_PREPARED_QUEUE_OFFSET,
    STARTED_MS_PROPERTY,
    SDK_BORN_TIMESTAMP,
];
/// The property in which the proxy stores the time of a gRPC client's send attempt.
const SDK_BORN_TIMESTAMP: &str = "BORN_TIMESTAMP";

/// Whether the broker can deduplicate a message that a consumer has received, and now sends again itself.
///
/// A consumer may resend the same message twice on purpose, to postpone it twice. Only a `DEDUP_ID`, or the
/// `CONSUME_START_TIME` of each delivery, distinguishes such a second resend from a retried request.
pub(crate) fn can_deduplicate_resent(sent: Properties<'_>) -> bool {
    sent.get(DEDUP_ID).is_some() || sent.get(property::CONSUME_START_TIME).is_some()
}

/// Whether this is the copy of a half message that a commit has stored in the real topic.
pub(super) fn is_commit(message: &AppendMessage<'_>) -> bool {
    message.prepared_transaction_offset > 0 && transaction(message.sys_flag) == TRANSACTION_COMMIT
}

/// Whether any message of a batch takes its id from `shared`, the properties of the whole batch.
pub(crate) fn needs_batch_index(rule: Rule, shared: Properties<'_>, body: &[u8]) -> bool {
    let lacks_own_id = |record: batch::BatchRecord<'_>| {
        Properties::from_bytes(record.properties)
            .get(DEDUP_ID)
            .is_none()
    };
    shared.get(DEDUP_ID).is_some()
        || rule != Rule::OwnIds
            && shared.get(property::UNIQ_KEY).is_some()
            && batch::records(body).map_while(Result::ok).any(lacks_own_id)
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Identity<'m> {
    pub(super) topic: &'m str,
    /// True for a half message and for its committed copy. Such a message must not count as a duplicate of a plain one.
    /// Otherwise its sender would get the plain message's offsets, and could not end the transaction with them.
    pub(super) is_transactional: bool,
    id: &'m [u8],
    batch_index: &'m [u8],
    /// `None` if the message has a `DEDUP_ID`, which is enough to identify it. A `UNIQ_KEY` is not enough: the Java
    /// client keeps the key when the application changes a message object and sends it again.
    content: Option<Content<'m>>,
}

/// What an application has put into a message.
#[derive(Clone, Copy, Debug)]
struct Content<'m> {
    body: &'m [u8],
    flag: i32,
    /// The encoded properties of the message, and those shared by its batch.
    properties: [&'m [u8]; 2],
}

impl Content<'_> {
    /// The application's properties, sorted by name, since clients encode them in arbitrary order.
    fn compared_properties(&self) -> BTreeMap<&[u8], &[u8]> {
        let own_and_shared = self.properties.into_iter().map(Properties::from_bytes);
        let mut properties: BTreeMap<_, _> = own_and_shared
            .flat_map(|list| list.iter_bytes())
            .filter(|(_, value)| !value.is_empty())
            .collect();
        for name in TRANSPORT_PROPERTIES.iter().chain(&timer::MARKS) {
            properties.remove(name.as_bytes());
        }
        properties
    }
}

impl PartialEq for Content<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.body == other.body
            && self.flag == other.flag
            && self.compared_properties() == other.compared_properties()
    }
}

impl<'m> Identity<'m> {
    /// `None` for a message that is never deduplicated: a message without an id, a copy made by the broker, or a
    /// consumer's retry.
    pub(super) fn from_message(message: &AppendMessage<'m>) -> Option<Self> {
        // Records that are flagged as prepared or rolled back get no consume queue entry.
        let gets_queue_entry =
            [TRANSACTION_NONE, TRANSACTION_COMMIT].contains(&transaction(message.sys_flag));
        // The broker uses `prepared_transaction_offset` to link its own copies to their originals.
        let is_copy = message.prepared_transaction_offset != 0 && !is_commit(message);
        if is_copy || message.reconsume_times > 0 || !gets_queue_entry {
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
                    dedup_id = Some(value).filter(|id| !id.is_empty());
                } else if is(property::REAL_TOPIC) {
                    real_topic = Some(value);
                } else if is(BATCH_INDEX) {
                    batch_index = Some(value);
                } else if is(property::RETRY_TOPIC) || is(property::ORIGIN_MESSAGE_ID) {
                    // Only retries and dead letters have these properties.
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
            is_transactional: message.topic == TRANS_HALF_TOPIC || is_commit(message),
            id: dedup_id.or(unique_key)?,
            batch_index: batch_index.unwrap_or_default(),
            content: dedup_id.is_none().then_some(Content {
                body: message.body,
                flag: message.flag,
                properties: [message.properties, message.appended_properties],
            }),
        })
    }

    /// The hash omits the properties: messages with the same key and body rarely differ in them.
    pub(super) fn hash(&self, hasher: &RandomState) -> u64 {
        let mut hasher = hasher.build_hasher();
        hasher.write(self.id);
        hasher.write_i32(self.content.map_or(-1, |content| body_crc(content.body)));
        hasher.write(self.batch_index);
        hasher.write(self.topic.as_bytes());
        hasher.finish()
    }
}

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
