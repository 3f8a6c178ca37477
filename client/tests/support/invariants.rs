//! Checks during and after faults: every acknowledged message is delivered; ordered handlers of a queue run one at a
//! time and in order; in the end every queue has exactly one owner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use minimq_client::{Delivery, Message, MessageQueue, Producer, PushConsumer};
use minimq_testkit::Ledger;
use parking_lot::Mutex;

use super::WAIT;

#[derive(Clone, Default)]
pub struct Invariants(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    sent: u64,
    ledger: Ledger<String>,
    running: BTreeSet<MessageQueue>,
    /// The last offset that the ordered handler has finished, by queue.
    finished: BTreeMap<MessageQueue, i64>,
}

impl Invariants {
    /// Sends a message with a unique body. Returns whether it was acknowledged.
    pub async fn send(&self, producer: &Producer, topic: &str) -> bool {
        let body = {
            let mut state = self.0.lock();
            state.sent += 1;
            format!("{}", state.sent)
        };
        let sent = producer.send(Message::new(topic, body.clone())).await;
        if sent.is_ok() {
            self.0.lock().ledger.acknowledge(body);
        }
        sent.is_ok()
    }

    pub fn deliver(&self, delivery: &Delivery) {
        let body = String::from_utf8_lossy(delivery.body()).into_owned();
        self.0.lock().ledger.deliver(body);
    }

    pub fn begin(&self, delivery: &Delivery) {
        let mut state = self.0.lock();
        if !state.running.insert(delivery.queue().clone()) {
            let violation = format!("two handlers at a time: {delivery:?}");
            state.ledger.record_violation(violation);
        }
    }

    pub fn end(&self, delivery: &Delivery) {
        self.deliver(delivery);
        let mut state = self.0.lock();
        state.running.remove(delivery.queue());
        let offset = delivery.queue_offset();
        let last = state.finished.insert(delivery.queue().clone(), offset);
        // An earlier offset is a redelivery. A later one than the next means that a message was skipped.
        if last.is_some_and(|last| offset > last + 1) {
            let violation = format!("after {last:?} came {delivery:?}");
            state.ledger.record_violation(violation);
        }
    }

    pub fn acknowledged(&self) -> usize {
        self.0.lock().ledger.acknowledged().len()
    }

    pub fn delivered(&self) -> usize {
        self.0.lock().ledger.delivered().len()
    }

    /// Waits until every acknowledged message is delivered, and fails if a check was violated before.
    pub async fn hold(&self) {
        WAIT.attempt_async(async || self.0.lock().ledger.is_complete())
            .await;
        self.0.lock().ledger.check();
    }
}

/// Waits until each queue of the topic has exactly one owner among these consumers.
pub async fn one_owner_each(consumers: &[PushConsumer], topic: &str, queues: usize) {
    let settled = async || {
        let mut owned: Vec<MessageQueue> = consumers
            .iter()
            .flat_map(PushConsumer::assignment)
            .filter(|queue| queue.topic == topic)
            .collect();
        let all = owned.len();
        owned.sort();
        owned.dedup();
        all == queues && owned.len() == queues
    };
    WAIT.until_async("every queue has one owner", settled).await;
}
