//! Message traces (`TraceDataEncoder` of RocketMQ 4.9.8). Hooks record what is sent and consumed, and a producer
//! sends the records to the trace topic. If the queue of records is full, further ones are dropped, so
//! that tracing never delays messages.

use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use minimq_protocol::message::properties::{Properties, name as property};
use minimq_protocol::name;
use tokio::sync::{mpsc, oneshot};

use crate::error::Error;
use crate::message::delivery::Delivery;
use crate::message::transaction_state::TransactionState;
use crate::observing::hooks::{
    ConsumeHook, Consuming, HandlerEnd, MessageKind, SendHook, Sending, Sent, TransactionEnd,
};
use crate::system::clock::now_ms;

const QUEUE_CAPACITY: usize = 1024;
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
pub(crate) const FIELD_SEPARATOR: char = '\u{1}';
pub(crate) const RECORD_SEPARATOR: char = '\u{2}';

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TraceKind {
    Produce,
    Consume,
}

#[derive(Debug)]
pub(crate) struct Tracer {
    topic: String,
    namespace: String,
    sender: mpsc::Sender<Item>,
    dropped: AtomicU64,
}

pub(crate) enum Item {
    Records(Vec<Record>),
    Flush(oneshot::Sender<()>),
}

pub(crate) struct Record {
    pub(crate) text: String,
    pub(crate) keys: Vec<String>,
}

impl Record {
    /// Each key is followed by a space.
    pub(crate) fn keys_bytes(&self) -> usize {
        self.keys.iter().map(|key| key.len() + 1).sum()
    }
}

impl Tracer {
    /// Returns the tracer, and the queue of its records, which ends when the tracer is dropped.
    pub(crate) fn new(topic: String, namespace: String) -> (Arc<Self>, mpsc::Receiver<Item>) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let tracer = Self {
            topic,
            namespace,
            sender,
            dropped: AtomicU64::new(0),
        };
        (Arc::new(tracer), receiver)
    }

    pub(crate) async fn flush(&self) {
        let flushed = async {
            let (done, sent) = oneshot::channel();
            if self.sender.send(Item::Flush(done)).await.is_ok() {
                let _ = sent.await;
            }
        };
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, flushed).await;
        let dropped = self.dropped.load(Ordering::Relaxed);
        if dropped > 0 {
            tracing::warn!(dropped, "traces were dropped: too many at a time");
        }
    }

    fn strip_namespace<'a>(&self, name: &'a str) -> std::borrow::Cow<'a, str> {
        name::without_namespace(name, &self.namespace)
    }

    fn enqueue(&self, records: Vec<Record>) {
        if self.sender.try_send(Item::Records(records)).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }
}

pub(crate) fn write_record(text: &mut String, fields: &[&dyn std::fmt::Display]) {
    for (index, field) in fields.iter().enumerate() {
        if index > 0 {
            text.push(FIELD_SEPARATOR);
        }
        let _ = write!(text, "{field}");
    }
    text.push(RECORD_SEPARATOR);
}

fn or_null(text: Option<&str>) -> &str {
    text.unwrap_or("null")
}

/// The keys under which a trace can be found. `ids` is one message id, or the comma-separated ids of a batch.
fn keys_of(ids: &str, properties: Properties<'_>) -> Vec<String> {
    let keys = properties.get(property::KEYS).unwrap_or_default();
    let all = ids.split(',').chain(keys.split(' '));
    all.filter(|key| !key.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The ordinal of RocketMQ's `MessageType`.
fn kind_number(kind: MessageKind) -> u8 {
    match kind {
        MessageKind::Normal => 0,
        MessageKind::Half => 1,
        MessageKind::Delayed => 3,
    }
}

impl SendHook for Tracer {
    fn after(&self, sending: &Sending<'_>, sent: &Sent<'_>) {
        let topic = self.strip_namespace(&sending.queue.topic);
        // As in RocketMQ's clients, only a message that is stored is traced.
        let receipt = match sent.result {
            Ok(receipt) => receipt,
            Err(Error::Unconfirmed { receipt, .. }) => &**receipt,
            Err(_) => return,
        };
        let broker_allows_tracing = sent.traced;
        if !broker_allows_tracing || topic == self.topic {
            return;
        }
        let elapsed_ms = sent.elapsed.as_millis();
        let started_ms = now_ms() - i64::try_from(elapsed_ms).unwrap_or(0);
        let mut text = String::new();
        write_record(
            &mut text,
            &[
                &"Pub",
                &started_ms,
                &sent.region,
                &self.strip_namespace(sending.group),
                &topic,
                &sending.id,
                &or_null(sending.properties.get(property::TAGS)),
                &or_null(sending.properties.get(property::KEYS)),
                &sending.broker_addr,
                &sending.body_len,
                &elapsed_ms,
                &kind_number(sending.kind),
                &receipt.offset_id,
                &sent.result.is_ok(),
            ],
        );
        let keys = keys_of(sending.id, sending.properties);
        self.enqueue(vec![Record { text, keys }]);
    }

    fn transaction_ended(&self, end: &TransactionEnd<'_>) {
        let state = match end.state {
            TransactionState::Commit => "COMMIT_MESSAGE",
            TransactionState::Rollback => "ROLLBACK_MESSAGE",
            TransactionState::Unknown => "UNKNOW",
        };
        let region = end.properties.get(property::MSG_REGION);
        let mut text = String::new();
        write_record(
            &mut text,
            &[
                &"EndTransaction",
                &now_ms(),
                &region.unwrap_or("DefaultRegion"),
                &self.strip_namespace(end.group),
                &self.strip_namespace(end.topic),
                &end.id,
                &or_null(end.properties.get(property::TAGS)),
                &or_null(end.properties.get(property::KEYS)),
                &end.broker_addr,
                // The message type: RocketMQ's `Trans_msg_Commit`.
                &2,
                &or_null(end.transaction_id),
                &state,
                // Whether this answers a broker's transaction check.
                &end.checked,
            ],
        );
        let keys = keys_of(end.id, end.properties);
        self.enqueue(vec![Record { text, keys }]);
    }
}

impl Tracer {
    /// Creates a record for each message that may be traced. `write` gets the output text, the message, its id and its
    /// keys.
    fn trace_each(
        &self,
        consuming: &Consuming<'_>,
        mut write: impl FnMut(&mut String, &Delivery, &str, &str),
    ) {
        let mut records = Vec::new();
        for delivery in consuming.deliveries {
            if delivery.property(property::TRACE_ON) == Some("false")
                || delivery.topic() == self.topic
            {
                continue;
            }
            let id = delivery.id();
            let message_keys = or_null(delivery.property(property::KEYS));
            let mut text = String::new();
            write(&mut text, delivery, &id, message_keys);
            let keys = keys_of(&id, delivery.properties());
            records.push(Record { text, keys });
        }
        if !records.is_empty() {
            self.enqueue(records);
        }
    }
}

impl ConsumeHook for Tracer {
    fn before(&self, consuming: &Consuming<'_>) {
        let (now, group) = (now_ms(), self.strip_namespace(consuming.group));
        self.trace_each(consuming, |text, delivery, id, keys| {
            let region = or_null(delivery.property(property::MSG_REGION));
            let retries = delivery.attempts();
            write_record(
                text,
                &[
                    &"SubBefore",
                    &now,
                    &region,
                    &group,
                    // This id links the record to its `SubAfter` record. The next field is the message's id.
                    &consuming.id,
                    &id,
                    &retries,
                    &keys,
                ],
            );
        });
    }

    fn after(&self, consuming: &Consuming<'_>, end: HandlerEnd, elapsed: Duration) {
        let (now, group) = (now_ms(), self.strip_namespace(consuming.group));
        let count = u128::try_from(consuming.deliveries.len()).unwrap_or(1);
        let ms_per_message = elapsed.as_millis() / count.max(1);
        // `return_type` is the ordinal of RocketMQ's `ConsumeReturnType`.
        let (success, return_type) = match end {
            HandlerEnd::Done => (true, 0),
            HandlerEnd::TimedOut => (false, 1),
            HandlerEnd::Panicked => (false, 2),
            HandlerEnd::Failed => (false, 4),
        };
        self.trace_each(consuming, |text, _, id, keys| {
            write_record(
                text,
                &[
                    &"SubAfter",
                    &consuming.id,
                    &id,
                    &ms_per_message,
                    &success,
                    &keys,
                    &return_type,
                    &now,
                    &group,
                ],
            );
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_fields_joined_by_byte_one_and_ended_by_byte_two() {
        let mut text = String::new();
        write_record(&mut text, &[&"Pub", &7, &or_null(None), &true]);
        assert_eq!(text, "Pub\u{1}7\u{1}null\u{1}true\u{2}");
    }

    #[test]
    fn a_batch_is_found_by_each_of_its_ids() {
        let properties = Properties::new("KEYS\u{1}k1 k2\u{2}");
        assert_eq!(keys_of("A,B", properties), ["A", "B", "k1", "k2"]);
    }
}
