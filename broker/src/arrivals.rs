//! Tells those who wait for new messages: held pulls, groups that receive, and the thread that delivers delayed messages.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use minimq_protocol::name;
use minimq_protocol::properties::Properties;
use minimq_store::{DispatchListener, Dispatched};
use tokio::runtime::Handle;

use crate::base::{Mutex, rank};
use crate::consume::pull::{LongPoll, SqlArrival};
use crate::consume::receive::origin_in;
use crate::services::Broker;

/// What one batch of new messages concerns: pulls to answer, and messages whose properties SQL filters still have to check.
#[derive(Default)]
struct Ready {
    pulls: Vec<LongPoll>,
    arrivals: Vec<SqlArrival>,
    /// Topics for which groups may wait to receive.
    topics: BTreeSet<Box<str>>,
    /// Retry topics, each with the first topic of a new message.
    retries: BTreeSet<(Box<str>, Box<str>)>,
}

/// The store calls this listener for every message that becomes readable. It answers the pulls that wait for the message.
pub(crate) struct ArrivalListener {
    broker: Weak<Broker>,
    runtime: Handle,
    ready: Mutex<Ready, { rank::ARRIVALS }>,
}

impl ArrivalListener {
    /// Answers the held pulls of `broker` in tasks of `runtime`.
    pub(crate) fn new(broker: &Arc<Broker>, runtime: Handle) -> Self {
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
        broker
            .is_some_and(|broker| !broker.held.is_empty() || broker.receives.workers.has_waiters())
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
                    .waiting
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
        if broker.receives.workers.has_waiters() && message.topic != name::JOURNAL_TOPIC {
            let mut ready = self.ready.lock();
            if let Some(origin) =
                origin_in(message.topic, Properties::from_bytes(message.properties))
            {
                ready.retries.insert((message.topic.into(), origin.into()));
            } else if !ready.topics.contains(message.topic) {
                ready.topics.insert(message.topic.into());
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
        let is_for_receives = !ready.topics.is_empty() || !ready.retries.is_empty();
        let broker = (is_for_pulls || is_for_receives).then(|| self.broker.upgrade());
        let Some(broker) = broker.flatten() else {
            return;
        };
        for topic in &ready.topics {
            broker.receives.workers.arrived(topic, None);
        }
        for (topic, origin) in &ready.retries {
            broker.receives.workers.arrived(topic, Some(origin));
        }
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
                broker.pulls.resume_poll(held);
            }
        });
    }
}
