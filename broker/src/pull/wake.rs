//! Answers held pulls: when a matching message arrives, at their timeout, and when their queue has grown only by messages that
//! their filter rejects.

use std::collections::HashSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use minimq_protocol::code::response;
use minimq_protocol::name;
use minimq_remoting::Connection;
use minimq_store::{Blocking, DispatchListener, Dispatched};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::broker::Broker;
use crate::config::BrokerConfig;

use super::held::{Held, SqlArrival};

/// Interval at which timeouts are checked.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl Broker {
    /// Holds a pull until a message for it arrives. If one arrived since the pull looked, the pull is answered at once.
    pub(super) fn hold(self: &Arc<Self>, held: Held, config: &BrokerConfig) {
        if self.stopping.is_cancelled() {
            return self.run_again(held);
        }
        if self.held.len() >= config.max_held_pulls {
            let remark = format!(
                "the broker already holds {} pulls (maxHeldPulls)",
                config.max_held_pulls
            );
            return held.responder.refuse(response::SYSTEM_BUSY, &remark);
        }
        let (topic, queue_id) = (held.plan.topic.clone(), held.plan.queue_id);
        self.held.add(held);
        let max = self.readable_end(&topic, queue_id);
        for held in self.held.take_behind(&topic, queue_id, max) {
            self.run_again(held);
        }
    }

    /// Where a queue ends. 0 while the store hides messages that slaves do not have yet: a pull may wait for one of them, and must
    /// not be answered because the queue is longer than its offset.
    fn readable_end(&self, topic: &str, queue_id: i32) -> i64 {
        match self.store.hides_messages() {
            true => 0,
            false => self.store.reader().max_offset(topic, queue_id).get(),
        }
    }

    /// Checks the pull and reads again, and answers with the result even if no message was found, as `PullRequestHoldService` of
    /// RocketMQ 4.9.8 does.
    fn run_again(self: &Arc<Self>, held: Held) {
        let Held {
            mut plan,
            responder,
            ..
        } = held;
        if responder.connection().is_closed() {
            return;
        }
        if let Err(refusal) = plan.check_again(self, responder.connection().peer()) {
            return responder.refuse(refusal.code, &refusal.remark);
        }
        let got = plan.read(self, Blocking::Refused);
        plan.respond_or_read_from_disk(self, responder, got);
    }

    /// Answers pulls at their timeout. Ends when the broker stops.
    pub(crate) async fn answer_due_pulls(self: Arc<Self>) {
        loop {
            tokio::select! {
                () = self.stopping.cancelled() => return,
                () = tokio::time::sleep(TIMEOUT_CHECK_INTERVAL) => {}
            }
            let end = |topic: &str, queue_id| self.readable_end(topic, queue_id);
            let due = self.held.due(Instant::now(), end);
            for held in due {
                self.run_again(held);
            }
        }
    }

    /// Answers all held pulls at once: because the broker stops, or because hidden messages may be read now.
    pub(crate) fn release_pulls(self: &Arc<Self>) {
        for held in self.held.take_all() {
            self.run_again(held);
        }
    }

    /// Answers the held pulls of a deleted topic. If it is made again, its first messages lie before their offsets and would not
    /// wake them.
    pub(crate) fn release_pulls_of(self: &Arc<Self>, topic: &str) {
        let (broker, pulls) = (self.clone(), self.held.take_of_topic(topic));
        // The caller holds the journal's lock.
        self.tasks.spawn(async move {
            for held in pulls {
                broker.run_again(held);
            }
        });
    }

    /// Drops the held pulls of a closed connection.
    pub(crate) fn held_connection_closed(&self, connection: &Connection) {
        self.held.connection_closed(connection.id());
    }
}

/// What one batch of new messages concerns: pulls to answer, and messages whose properties SQL filters still have to check.
#[derive(Default)]
struct Ready {
    pulls: Vec<Held>,
    arrivals: Vec<SqlArrival>,
    /// Topics for which groups may wait to receive.
    topics: HashSet<Box<str>>,
}

/// The store calls this listener for every message that becomes readable. It answers the pulls that wait for the message.
pub struct ArrivalListener {
    broker: Weak<Broker>,
    runtime: Handle,
    ready: Mutex<Ready>,
}

impl ArrivalListener {
    /// Answers the held pulls of `broker` in tasks of `runtime`.
    pub fn new(broker: &Arc<Broker>, runtime: Handle) -> Self {
        Self {
            broker: Arc::downgrade(broker),
            runtime,
            ready: Mutex::default(),
        }
    }
}

impl DispatchListener for ArrivalListener {
    fn is_waiting(&self) -> bool {
        let broker = self.broker.upgrade();
        broker.is_some_and(|broker| !broker.held.is_empty() || broker.desks.is_waiting())
    }

    fn delayed_messages(&self) {
        if let Some(broker) = self.broker.upgrade() {
            broker.delay.arrived();
        }
    }

    fn timed_messages(&self, due_ms: i64) {
        if let Some(broker) = self.broker.upgrade()
            && due_ms
                < broker
                    .timers
                    .wakes_at
                    .load(std::sync::atomic::Ordering::SeqCst)
        {
            broker.delay.arrived();
        }
    }

    fn dispatched(&self, message: &Dispatched<'_>) {
        let Some(broker) = self.broker.upgrade() else {
            return;
        };
        if broker.desks.is_waiting() && message.topic != name::JOURNAL_TOPIC {
            let topics = &mut self.ready.lock().topics;
            if !topics.contains(message.topic) {
                topics.insert(message.topic.into());
            }
        }
        if broker.held.is_empty() {
            return;
        }
        let mut ready = self.ready.lock();
        let selectors = broker.held.arrived(
            message.topic,
            message.queue_id,
            message.new_max_offset.get(),
            message.tags_code,
            &mut ready.pulls,
        );
        if selectors {
            ready.arrivals.push(SqlArrival {
                topic: message.topic.into(),
                queue_id: message.queue_id,
                properties: message.properties.to_vec(),
            });
        }
    }

    fn batch_end(&self) {
        let ready = std::mem::take(&mut *self.ready.lock());
        let is_for_pulls = !ready.pulls.is_empty() || !ready.arrivals.is_empty();
        let broker = (is_for_pulls || !ready.topics.is_empty()).then(|| self.broker.upgrade());
        let Some(broker) = broker.flatten() else {
            return;
        };
        ready
            .topics
            .iter()
            .for_each(|topic| broker.desks.arrived(topic));
        if !is_for_pulls {
            return;
        }
        self.runtime.spawn(async move {
            let Ready {
                mut pulls,
                arrivals,
                ..
            } = ready;
            for arrival in &arrivals {
                broker.held.arrived_for_selectors(arrival, &mut pulls);
            }
            for held in pulls {
                broker.run_again(held);
            }
        });
    }
}
