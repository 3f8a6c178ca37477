//! Chooses the queue for a send: round-robin, avoiding a broker that has just failed, and optionally avoiding brokers
//! with high latency.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dashmap::DashMap;
use minimq_protocol::body::MessageQueue;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::system::random;

/// How long a slow broker is avoided. Each pair is `(latency, time to avoid)` in ms. The first pair whose latency the
/// broker has reached applies.
const AVOID_MS_BY_LATENCY: [(u64, u64); 7] = [
    (15_000, 600_000),
    (3_000, 180_000),
    (2_000, 120_000),
    (1_000, 60_000),
    (550, 30_000),
    (100, 0),
    (50, 0),
];
/// A failed attempt counts like one with this latency.
const FAILURE_LATENCY: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) struct QueueSelector {
    /// By topic: the round-robin position.
    counters: DashMap<String, Arc<AtomicUsize>>,
    /// `None` unless slow brokers are to be avoided.
    latencies: Option<Mutex<BrokerLatencies>>,
}

impl QueueSelector {
    pub(super) fn new(avoid_slow_brokers: bool) -> Self {
        Self {
            counters: DashMap::new(),
            latencies: avoid_slow_brokers.then(Mutex::default),
        }
    }

    /// If possible, avoids `last_broker`, where the previous attempt failed. `None` only if there are no queues.
    pub(super) fn choose<'q>(
        &self,
        topic: &str,
        queues: &'q [MessageQueue],
        last_broker: Option<&str>,
    ) -> Option<&'q MessageQueue> {
        self.choose_at(topic, queues, last_broker, Instant::now())
    }

    pub(super) fn choose_among<'q>(
        &self,
        topic: &str,
        queues: &'q [MessageQueue],
        is_eligible: impl Fn(&str) -> bool,
    ) -> Option<&'q MessageQueue> {
        let mut candidates = queues
            .iter()
            .filter(|queue| is_eligible(&queue.broker_name));
        let count = NonZeroUsize::new(candidates.clone().count())?;
        candidates.nth(self.next_index(topic) % count)
    }

    fn choose_at<'q>(
        &self,
        topic: &str,
        queues: &'q [MessageQueue],
        last_broker: Option<&str>,
        now: Instant,
    ) -> Option<&'q MessageQueue> {
        let start = self.next_index(topic);
        let is_at_other_broker = |queue: &MessageQueue| last_broker != Some(&queue.broker_name);
        let Some(latencies) = &self.latencies else {
            return next_suitable(queues, start, is_at_other_broker);
        };
        let mut latencies = latencies.lock();
        let available = queues
            .iter()
            .cycle()
            .skip(start % queues.len().max(1))
            .take(queues.len())
            .find(|queue| {
                is_at_other_broker(queue) && latencies.is_available(&queue.broker_name, now)
            });
        if available.is_some() {
            return available;
        }
        // Every other broker is being avoided, so fall back to one of the faster ones.
        let least_bad = latencies.least_bad(now);
        next_suitable(queues, start, |queue| {
            Some(&queue.broker_name) == least_bad.as_ref()
        })
    }

    /// A `latency` of `None` means that the attempt failed.
    pub(super) fn record(&self, broker: &str, latency: Option<Duration>) {
        self.record_at(broker, latency, Instant::now());
    }

    fn record_at(&self, broker: &str, latency: Option<Duration>, now: Instant) {
        if let Some(latencies) = &self.latencies {
            latencies
                .lock()
                .record(broker, latency.unwrap_or(FAILURE_LATENCY), now);
        }
    }

    pub(super) fn is_round_robin(&self) -> bool {
        self.latencies.is_none()
    }

    fn next_index(&self, topic: &str) -> usize {
        if let Some(counter) = self.counters.get(topic) {
            return counter.fetch_add(1, Ordering::Relaxed);
        }
        self.counter(topic).fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn counter(&self, topic: &str) -> Arc<AtomicUsize> {
        // A random start keeps producers from all beginning at the same queue.
        let new_counter = || Arc::new(AtomicUsize::new(random::below(1 << 16)));
        let counter = self
            .counters
            .entry(topic.to_owned())
            .or_insert_with(new_counter);
        counter.clone()
    }
}

/// The first suitable queue at or after `start`. If none is suitable, the one at `start`.
fn next_suitable(
    queues: &[MessageQueue],
    start: usize,
    is_suitable: impl Fn(&MessageQueue) -> bool,
) -> Option<&MessageQueue> {
    let at = start.checked_rem(queues.len())?;
    let (before, from) = queues.split_at_checked(at)?;
    from.iter()
        .chain(before)
        .find(|queue| is_suitable(queue))
        .or_else(|| from.first())
}

/// By broker: its latency, and until when it is avoided.
#[derive(Debug, Default)]
struct BrokerLatencies {
    brokers: HashMap<String, (Duration, Instant)>,
    round_robin_counter: usize,
}

impl BrokerLatencies {
    fn record(&mut self, broker: &str, latency: Duration, now: Instant) {
        let ms = u64::try_from(latency.as_millis()).unwrap_or(u64::MAX);
        let avoid_ms = AVOID_MS_BY_LATENCY
            .iter()
            .find(|(min_latency_ms, _)| ms >= *min_latency_ms)
            .map_or(0, |(_, avoid_ms)| *avoid_ms);
        let entry = (latency, now + Duration::from_millis(avoid_ms));
        match self.brokers.get_mut(broker) {
            Some(known) => *known = entry,
            None => {
                self.brokers.insert(broker.to_owned(), entry);
            }
        }
    }

    fn is_available(&self, broker: &str, now: Instant) -> bool {
        self.brokers
            .get(broker)
            .is_none_or(|(_, until)| *until <= now)
    }

    /// Ranks the brokers by availability and latency, and picks round-robin from the better half.
    fn least_bad(&mut self, now: Instant) -> Option<String> {
        let mut all: Vec<_> = self.brokers.iter().collect();
        all.sort_by_key(|(_, (latency, until))| (*until > now, *latency, *until));
        let half = (all.len() / 2).max(1);
        self.round_robin_counter = self.round_robin_counter.wrapping_add(1);
        all.get(self.round_robin_counter % half)
            .map(|(broker, _)| (*broker).clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queues(brokers: &[(&str, i32)]) -> Vec<MessageQueue> {
        let queues_of = |(broker, count): &(&str, i32)| {
            let broker = (*broker).to_owned();
            (0..*count).map(move |id| MessageQueue::new("t", broker.clone(), id))
        };
        brokers.iter().flat_map(queues_of).collect()
    }

    #[test]
    fn queues_take_turns() {
        let (selector, queues) = (QueueSelector::new(false), queues(&[("a", 2), ("b", 2)]));
        let mut counts = HashMap::new();
        for _ in 0..40 {
            *counts
                .entry(selector.choose("t", &queues, None).unwrap())
                .or_insert(0) += 1;
        }
        assert!(counts.len() == 4 && counts.values().all(|count| *count == 10));
        assert!(selector.choose("t", &[], None).is_none());
    }

    #[test]
    fn another_broker_is_tried_after_a_failure_if_there_is_one() {
        for avoid_slow_brokers in [false, true] {
            let selector = QueueSelector::new(avoid_slow_brokers);
            let two = queues(&[("a", 3), ("b", 1)]);
            assert!(
                (0..20).all(|_| selector.choose("t", &two, Some("a")).unwrap().broker_name == "b")
            );
            let one = queues(&[("a", 3)]);
            assert_eq!(
                selector.choose("t", &one, Some("a")).unwrap().broker_name,
                "a"
            );
        }
    }

    #[test]
    fn a_slow_broker_is_avoided_for_its_time() {
        let (selector, queues) = (QueueSelector::new(true), queues(&[("a", 1), ("b", 1)]));
        let now = Instant::now();
        let always_chooses = |broker: &str, now| {
            (0..10).all(|_| {
                selector
                    .choose_at("t", &queues, None, now)
                    .unwrap()
                    .broker_name
                    == broker
            })
        };
        selector.record_at("a", Some(Duration::from_millis(600)), now);
        assert!(always_chooses("b", now));
        selector.record_at("b", None, now);
        assert!(
            always_chooses("a", now),
            "both are avoided, and a has the lower latency"
        );
        assert!(
            always_chooses("a", now + Duration::from_secs(31)),
            "a latency of 600 ms is avoided for only 30 s"
        );
    }
}
