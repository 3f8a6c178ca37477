//! The room that a record has for properties, and what a dead letter does without if it has too little.

use minimq_protocol::internal::verdicts::FILTER_FAILED_AT;
use minimq_protocol::message::{BLANK_LEN, MIN_RECORD_LEN};
use minimq_protocol::name::MAX_TOPIC_LEN;
use minimq_protocol::properties::{
    MAX_PROPERTIES_LEN, Properties, PropertiesBuf, name as property,
};
use minimq_store::Store;

/// What two IPv6 hosts take beyond two IPv4 ones.
const IPV6_EXTRA: usize = 2 * 12;
/// The most that a record needs of its log file beside its body and its properties.
const MAX_OVERHEAD: usize = MIN_RECORD_LEN + IPV6_EXTRA + MAX_TOPIC_LEN + BLANK_LEN;

/// What brokers and consumers add on a message's way to a dead letter, the least needed first.
const ADDED: [&str; 22] = [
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
    // The rights on the letter depend on these.
    property::RECONSUME_TIME,
    property::RETRY_TOPIC,
];

/// How many bytes of properties fit into a log file with such a body, under any topic.
pub(crate) fn room_in_file(store: &Store, body: &[u8]) -> usize {
    (store.log().file_size() as usize).saturating_sub(MAX_OVERHEAD + body.len())
}

/// How many bytes of properties can be stored with such a body, under any topic.
pub(crate) fn room_for_properties(store: &Store, body: &[u8]) -> usize {
    room_in_file(store, body).min(MAX_PROPERTIES_LEN)
}

/// Leaves out added properties until the rest `fits`. A message that cannot become a dead letter would block its queue for ever.
pub(crate) fn shrink_to_fit(
    properties: Properties<'_>,
    fits: impl Fn(usize) -> bool,
) -> PropertiesBuf {
    let mut rest = PropertiesBuf::new();
    for count in 0..=ADDED.len() {
        rest.clear();
        rest.extend(properties, |name| !ADDED[..count].contains(&name));
        if fits(rest.as_str().len()) {
            break;
        }
    }
    rest
}
