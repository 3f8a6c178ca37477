//! Computes how many bytes of properties fit into a commit log record, and drops system properties from a dead letter
//! that would be too large.

use minimq_protocol::filter::verdicts::FILTER_FAILED_AT;
use minimq_protocol::message::properties::{
    MAX_PROPERTIES_LEN, Properties, PropertiesBuf, name as property,
};
use minimq_protocol::message::{BLANK_LEN, MIN_RECORD_LEN};
use minimq_protocol::name::MAX_TOPIC_LEN;
use minimq_store::Store;

/// Extra bytes of a record whose two addresses, the producer's and the broker's, are IPv6 instead of IPv4.
const IPV6_EXTRA: usize = 2 * 12;
/// Maximum number of bytes that a record needs in its log file besides its body and its properties. `BLANK_LEN` is the
/// room for the marker that ends a log file.
const MAX_OVERHEAD: usize = MIN_RECORD_LEN + IPV6_EXTRA + MAX_TOPIC_LEN + BLANK_LEN;

/// The properties that brokers and consumers add before a message becomes a dead letter, least important first.
const DROPPABLE_PROPERTIES: [&str; 22] = [
    property::LAST_ERROR,
    property::CONSUME_START_TIME,
    property::MIN_OFFSET,
    property::MAX_OFFSET,
    property::MSG_REGION,
    property::TRACE_ON,
    "POP_CK",
    "1ST_POP_TIME",
    property::MAX_RECONSUME_TIMES,
    property::TIMER_DELAY_MS,
    property::TIMER_DEQUEUE_MS,
    property::TRANSACTION_ID,
    property::REAL_TOPIC,
    property::REAL_QID,
    property::DELAY,
    "DLQ_ORIGIN_MESSAGE_ID",
    "DLQ_ORIGIN_TOPIC",
    FILTER_FAILED_AT,
    property::ORIGIN_MESSAGE_ID,
    property::CLUSTER,
    // These two are dropped last, because access control for the dead letter depends on them.
    property::RECONSUME_TIME,
    property::RETRY_TOPIC,
];

/// The bytes left for properties in a record that has `body`, the longest topic name, and a whole log file to itself.
pub(crate) fn room_in_file(store: &Store, body: &[u8]) -> usize {
    (store.log().file_size() as usize).saturating_sub(MAX_OVERHEAD + body.len())
}

/// Like `room_in_file`, but also within the record format's limit on the length of properties.
pub(crate) fn room_for_properties(store: &Store, body: &[u8]) -> usize {
    room_in_file(store, body).min(MAX_PROPERTIES_LEN)
}

/// Drops `DROPPABLE_PROPERTIES` one by one until `fits` accepts the encoded length of the rest, or none is left to
/// drop. Without this, a failed message that is too large for a dead letter would block its queue for ever.
pub(crate) fn shrink_to_fit(
    properties: Properties<'_>,
    fits: impl Fn(usize) -> bool,
) -> PropertiesBuf {
    let mut kept = PropertiesBuf::new();
    for dropped_count in 0..=DROPPABLE_PROPERTIES.len() {
        kept.clear();
        kept.extend(properties, |name| {
            !DROPPABLE_PROPERTIES[..dropped_count].contains(&name)
        });
        if fits(kept.as_str().len()) {
            break;
        }
    }
    kept
}
