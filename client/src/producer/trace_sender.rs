//! Sends the records of a `Tracer` to the trace topic, many in one message.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::handle::Producer;
use crate::message::Message;
use crate::observing::trace::{Item, Record};

/// The size limit for the keys of one trace message, which must fit into its properties.
const MAX_KEYS_BYTES: usize = 24_000;
/// How long a record waits for others to share its message.
const LINGER: Duration = Duration::from_millis(500);
pub(super) const MAX_MESSAGE_BYTES: usize = 128_000;
pub(super) const SEND_TIMEOUT: Duration = Duration::from_secs(5);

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
pub(super) async fn send_records(
    producer: Producer,
    topic: String,
    mut items: mpsc::Receiver<Item>,
) {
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
