//! Wakes long polls, waiting receives and the thread that delivers delayed messages, when the store dispatches new
//! messages.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use minimq_protocol::message::properties::Properties;
use minimq_protocol::name;
use minimq_store::{DispatchListener, Dispatched};
use tokio::runtime::Handle;

use crate::base::{Mutex, rank};
use crate::consume::pull::{LongPoll, SqlArrival};
use crate::consume::receive::original_topic_of_retry;
use crate::services::Broker;

/// The wake-ups that are collected during a batch of dispatched messages, and performed at its end.
#[derive(Default)]
struct Wakeups {
    pulls: Vec<LongPoll>,
    /// Messages whose properties must still be matched against the SQL filters of long polls.
    sql_arrivals: Vec<SqlArrival>,
    receive_topics: BTreeSet<Box<str>>,
    /// New messages in retry topics, as (retry topic, the message's original topic).
    retries: BTreeSet<(Box<str>, Box<str>)>,
}

pub(crate) struct ArrivalListener {
    broker: Weak<Broker>,
    runtime: Handle,
    wakeups: Mutex<Wakeups, { rank::ARRIVALS }>,
}

impl ArrivalListener {
    pub(crate) fn new(broker: &Arc<Broker>, runtime: Handle) -> Self {
        Self {
            broker: Arc::downgrade(broker),
            runtime,
            wakeups: Mutex::default(),
        }
    }
}

impl DispatchListener for ArrivalListener {
    fn is_waiting(&self) -> bool {
        let broker = self.broker.upgrade();
        broker.is_some_and(|broker| {
            let has_long_polls = !broker.held.is_empty();
            has_long_polls || broker.receives.workers.has_waiters()
        })
    }

    fn delayed_messages(&self) {
        if let Some(broker) = self.broker.upgrade() {
            broker.delay.arrived();
        }
    }

    fn timed_messages(&self, due_ms: i64) {
        // Wake the delivery thread only if the new timer is due before the thread would wake by itself.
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
            let mut wakeups = self.wakeups.lock();
            if let Some(original) =
                original_topic_of_retry(message.topic, Properties::from_bytes(message.properties))
            {
                wakeups
                    .retries
                    .insert((message.topic.into(), original.into()));
            } else if !wakeups.receive_topics.contains(message.topic) {
                wakeups.receive_topics.insert(message.topic.into());
            }
        }
        if broker.held.is_empty() {
            return;
        }
        let mut wakeups = self.wakeups.lock();
        let has_sql_waiters = broker.held.take_tag_matches(
            message.topic,
            message.queue_id,
            message.new_max_offset.get(),
            message.tags_code,
            &mut wakeups.pulls,
        );
        // SQL filters are evaluated later, off the dispatching thread.
        if has_sql_waiters {
            wakeups.sql_arrivals.push(SqlArrival {
                topic: message.topic.into(),
                queue_id: message.queue_id,
                properties: message.properties.to_vec(),
            });
        }
    }

    fn batch_end(&self) {
        let wakeups = std::mem::take(&mut *self.wakeups.lock());
        let is_for_pulls = !wakeups.pulls.is_empty() || !wakeups.sql_arrivals.is_empty();
        let is_for_receives = !wakeups.receive_topics.is_empty() || !wakeups.retries.is_empty();
        let broker = (is_for_pulls || is_for_receives).then(|| self.broker.upgrade());
        let Some(broker) = broker.flatten() else {
            return;
        };
        for topic in &wakeups.receive_topics {
            broker.receives.workers.notify_new_messages(topic, None);
        }
        for (topic, original) in &wakeups.retries {
            broker
                .receives
                .workers
                .notify_new_messages(topic, Some(original));
        }
        if !is_for_pulls {
            return;
        }
        self.runtime.spawn(async move {
            let Wakeups {
                mut pulls,
                sql_arrivals,
                ..
            } = wakeups;
            for arrival in &sql_arrivals {
                broker.held.take_sql_matches(arrival, &mut pulls);
            }
            for poll in pulls {
                broker.pulls.resume_poll(poll);
            }
        });
    }
}
