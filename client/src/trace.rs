//! Message traces (`TraceDataEncoder` of RocketMQ 4.9.8). Hooks record what is sent and consumed, and a task sends
//! the records to the trace topic, many in one message. If the queue of records is full, further ones are dropped, so
//! that tracing never delays messages.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use minimq_protocol::name;
use minimq_protocol::properties::{Properties, name as property};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::clock::now_ms;
use crate::core::{Core, TRACE_GROUP_PREFIX};
use crate::error::Result;
use crate::hooks::{
    ConsumeHook, Consuming, HandlerEnd, MessageKind, SendHook, Sending, Sent, TransactionEnd,
};
use crate::message::Message;
use crate::producer::{Producer, ProducerBuilder, TransactionState};

const QUEUE_CAPACITY: usize = 1024;
/// The size limit for the keys of one trace message, which must fit into its properties.
const MAX_KEYS_BYTES: usize = 24_000;
/// How long a record waits for others to share its message.
const LINGER: Duration = Duration::from_millis(500);
const MAX_MESSAGE_BYTES: usize = 128_000;
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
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

enum Item {
    Records(Vec<Record>),
    Flush(oneshot::Sender<()>),
}

struct Record {
    text: String,
    keys: Vec<String>,
}

impl Record {
    /// Each key is followed by a space.
    fn keys_bytes(&self) -> usize {
        self.keys.iter().map(|key| key.len() + 1).sum()
    }
}

impl Tracer {
    /// An empty `topic` selects the default trace topic. Tracing ends when the tracer is dropped.
    pub(crate) fn start(
        core: &Arc<Core>,
        group: &str,
        kind: TraceKind,
        topic: &str,
    ) -> Result<Arc<Self>> {
        static NEXT_TRACER_ID: AtomicU32 = AtomicU32::new(0);
        let topic = if topic.is_empty() {
            name::TRACE_TOPIC.to_owned()
        } else {
            topic.to_owned()
        };
        name::check_topic(&core.add_namespace(&topic))?;
        let kind = match kind {
            TraceKind::Produce => "PRODUCE",
            TraceKind::Consume => "CONSUME",
        };
        let tracer_id = NEXT_TRACER_ID.fetch_add(1, Ordering::Relaxed);
        let plain_group = core.strip_namespace(group).replace('%', "-");
        let producer = ProducerBuilder::new(
            core.clone(),
            format!("{TRACE_GROUP_PREFIX}{plain_group}-{kind}-{tracer_id}"),
        )
        .timeout(SEND_TIMEOUT)
        .max_message_size(MAX_MESSAGE_BYTES)
        .build_with_tracer(None)?;
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(send_records(producer, topic.clone(), receiver));
        Ok(Arc::new(Self {
            topic,
            namespace: core.settings.namespace.clone(),
            sender,
            dropped: AtomicU64::new(0),
        }))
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
        // As in RocketMQ's clients, failed sends are not traced.
        let Ok(receipt) = sent.result else { return };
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
                // The success flag.
                &true,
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
        mut write: impl FnMut(&mut String, &crate::Delivery, &str, &str),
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

/// The records of one trace message.
#[derive(Default)]
struct Batch {
    text: String,
    keys: BTreeSet<String>,
    keys_bytes: usize,
}

impl Batch {
    fn has_room_for(&self, record: &Record) -> bool {
        self.text.len() + record.text.len() <= MAX_MESSAGE_BYTES
            && self.keys_bytes + record.keys_bytes() <= MAX_KEYS_BYTES
    }

    fn push(&mut self, record: Record) {
        self.text.push_str(&record.text);
        self.keys_bytes += record.keys_bytes();
        self.keys.extend(record.keys);
    }

    async fn send(self, producer: &Producer, topic: &str) {
        if self.text.is_empty() {
            return;
        }
        let mut message = Message::new(topic, self.text);
        for key in &self.keys {
            message = message.key(key);
        }
        if let Err(error) = producer.send(message).await {
            tracing::debug!(%error, "traces were not stored");
        }
    }
}

/// Collects trace records, and sends them in batches to `topic`. Ends when the `Tracer` is dropped.
async fn send_records(producer: Producer, topic: String, mut items: mpsc::Receiver<Item>) {
    while let Some(first) = items.recv().await {
        let (mut batch, mut flush_waiter) = (Batch::default(), None);
        let deadline = Instant::now() + LINGER;
        let mut next = Some(first);
        while let Some(item) = next {
            match item {
                Item::Records(records) => {
                    for record in records {
                        if !batch.has_room_for(&record) {
                            std::mem::take(&mut batch).send(&producer, &topic).await;
                        }
                        batch.push(record);
                    }
                }
                Item::Flush(done) => {
                    flush_waiter = Some(done);
                    break;
                }
            }
            next = tokio::time::timeout_at(deadline, items.recv())
                .await
                .ok()
                .flatten();
        }
        batch.send(&producer, &topic).await;
        if let Some(done) = flush_waiter {
            let _ = done.send(());
        }
    }
    producer.shutdown().await;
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
