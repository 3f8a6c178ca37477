//! The request and answer of LOCATE_MESSAGES, which searches one broker for the messages with a given key, and reports
//! what each consumer group has done with them.
//!
//! When a group fails to consume a message, the broker stores a *copy* of that *original* message, as a retry or a dead
//! letter.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::body::{body, wire_enum};
use crate::message::properties::name as property;
use crate::{MessageView, name};

body! {
    /// Body of the request LOCATE_MESSAGES (code 31009). The optional header field `topic` limits the search to one
    /// topic.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct LocateQuery: Standard {
        /// Stored at or after this time.
        begin_ms: i64 = "beginMillis";
        /// Stored before this time.
        end_ms: i64 = "endMillis", default i64::MAX;
        /// A message key, or the message id that the producer assigned.
        key: String = "key";
        /// The maximum number of messages to return.
        max: i32 = "max";
    }
}

wire_enum! {
    /// Where a message is on its way to consumers.
    #[derive(Default)]
    pub enum Stage {
        /// In a queue of its topic.
        #[default]
        Queued = "queued",
        /// A delayed or scheduled message that is not due yet.
        Timer = "timer",
        /// In an open transaction.
        Transaction = "transaction",
        /// In a transaction whose state the broker has stopped checking with the producer.
        AbandonedTransaction = "abandoned-transaction",
        /// Waiting for another attempt by one group.
        Retry = "retry",
        /// A dead letter that has been neither replayed nor discarded.
        DeadLetter = "dead-letter",
        /// A scheduled message that will never be delivered.
        Recalled = "recalled",
    }
}

wire_enum! {
    /// What a group has done with a message.
    #[derive(Default)]
    pub enum Consumption {
        /// The group has not reached the message.
        Waiting = "waiting",
        /// The message was received, and is not acknowledged.
        InFlight = "in-flight",
        /// The group is past the message, and its subscription matches.
        Consumed = "consumed",
        /// The group's subscription or filter leaves the message out.
        FilteredOut = "filtered-out",
        /// The group's offset is past the message, but it is unknown whether the message was consumed or filtered out.
        Passed = "passed",
        /// An attempt has failed, and another one follows.
        Retrying = "retrying",
        /// A later attempt has succeeded.
        ConsumedOnRetry = "consumed-on-retry",
        /// The group has given up.
        DeadLetter = "dead-letter",
        /// The dead letter was discarded.
        Discarded = "discarded",
        /// The group consumes in broadcast mode. Its members keep their own offsets, so the broker cannot tell.
        Broadcast = "broadcast",
        /// A state that only a newer broker knows.
        #[default]
        Unknown = "unknown",
        /// The group was moved past the message, or has started after it.
        Skipped = "skipped",
    }
}

body! {
    /// The state of a message in one group.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct GroupState: Standard {
        /// The name of a deployed filter that holds up the group at or before this message. The admin tool fills this
        /// in, since brokers do not store the results of filters.
        blocking_filter: Option<String> = "blockingFilter";
        group: String = "group";
        /// Whether a deployed filter is attached to the group. `state` does not reflect whether that filter drops the
        /// message.
        has_filter: bool = "hasFilter";
        /// Whether the group has a member.
        is_online: bool = "isOnline";
        /// When a seek last moved the group to this message or an earlier one, as far as this master has seen.
        sought_ms: Option<i64> = "soughtMillis";
        /// The state according to the group's offset. A [`FailedDelivery`] after `sought_ms` overrides it.
        state: Consumption = "state";
    }
}

body! {
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Location: Standard {
        /// When a timer or a retry is due.
        due_ms: Option<i64> = "dueMillis";
        /// For a queued message, its state in each consumer group.
        groups: Vec<GroupState> = "groups";
        /// The group of a retry or a dead letter.
        owner: Option<String> = "owner";
        /// The stored record, in Base64.
        record: String = "record";
        stage: Stage = "stage";
        /// The topic to which the message was sent.
        topic: String = "topic";
    }
}

impl Location {
    pub fn set_record(&mut self, record: MessageView) {
        self.record = STANDARD.encode(record.into_raw());
    }

    /// Decodes the `record` field and leaves it empty. Returns `None` if it is malformed.
    pub fn take_record(&mut self) -> Option<MessageView> {
        let bytes = STANDARD.decode(std::mem::take(&mut self.record)).ok()?;
        MessageView::parse(bytes.into()).ok()
    }
}

body! {
    /// A failed delivery, as shown by a retry or dead letter at this broker. The original message may be stored at
    /// another broker.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct FailedDelivery: Standard {
        group: String = "group";
        /// Identifies the original message: the result of `original_message_key`.
        original: String = "original";
        /// The state of the original message in `group`. It is valid only if this retry or dead letter is the message's
        /// newest copy.
        state: Consumption = "state";
        /// When the copy was stored.
        stored_ms: i64 = "storedMillis";
    }
}

/// A key that is the same for a message of this topic, its retries and its dead letters.
#[must_use]
pub fn original_message_key(topic: &str, record: &MessageView) -> String {
    // Strip the namespace, because an orderly Java consumer omits it when it records the original topic in a retry.
    let topic = name::without_any_namespace(topic);
    // Prefer the unique key. Without one, use the original's offset id, which copies carry in a property.
    let original_offset_id = record.properties().get(property::ORIGIN_MESSAGE_ID);
    match record.unique_key().or(original_offset_id) {
        Some(id) => format!("{topic}#{id}"),
        None => format!("{topic}#{}", record.message_id()),
    }
}

body! {
    /// Answer to LOCATE_MESSAGES.
    #[derive(Eq)]
    #[non_exhaustive]
    pub struct Locations: Standard, large {
        /// The retries and dead letters found, newest first.
        failures: Vec<FailedDelivery> = "failures";
        /// Human-readable descriptions of what the broker could not search.
        gaps: Vec<String> = "gaps";
        /// Whether the result is truncated: older messages may have the key too.
        is_cut: bool = "isCut";
        /// The messages found, newest first.
        messages: Vec<Location> = "messages";
    }
}
