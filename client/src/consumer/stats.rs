//! Statistics of a consumer by topic, for tools: rates over the last minute, and failures over the last hour.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_protocol::body::ConsumeStatus;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::observing::stats::ConsumerCounters;
use crate::system::clock::now_ms;

const RATE_WINDOW_SECS: u64 = 60;
const FAILURE_WINDOW_SECS: u64 = 3600;

/// The counts of one second. `second` counts from the consumer's start.
#[derive(Debug, Default, Clone, Copy)]
struct Bucket {
    second: u64,
    pulls: u64,
    pulled_messages: u64,
    pull_ms: u64,
    consumed: u64,
    failed: u64,
    consume_time: Duration,
}

#[derive(Debug, Default)]
struct TopicStats {
    buckets: VecDeque<Bucket>,
    /// Pairs of (minute since the start, number of failures).
    failures: VecDeque<(u64, u64)>,
}

#[derive(Debug)]
pub(crate) struct Stats {
    started: Instant,
    pub(super) started_ms: i64,
    pub(super) totals: ConsumerCounters,
    topics: Mutex<HashMap<String, TopicStats>>,
}

impl Default for Stats {
    fn default() -> Self {
        Self {
            started: Instant::now(),
            started_ms: now_ms(),
            totals: ConsumerCounters::default(),
            topics: Mutex::default(),
        }
    }
}

impl Stats {
    fn current_second(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    /// Also drops the counts that are older than their window.
    fn update_bucket(
        &self,
        second: u64,
        topic: &str,
        change: impl FnOnce(&mut Bucket),
        failures: u64,
    ) {
        let mut topics = self.topics.lock();
        if !topics.contains_key(topic) {
            topics.insert(topic.to_owned(), TopicStats::default());
        }
        let Some(entry) = topics.get_mut(topic) else {
            return;
        };
        if entry
            .buckets
            .back()
            .is_none_or(|last| last.second != second)
        {
            entry.buckets.push_back(Bucket {
                second,
                ..Bucket::default()
            });
            while entry
                .buckets
                .front()
                .is_some_and(|first| first.second + RATE_WINDOW_SECS < second)
            {
                entry.buckets.pop_front();
            }
        }
        if let Some(last) = entry.buckets.back_mut() {
            change(last);
        }
        if failures > 0 {
            let minute = second / 60;
            match entry.failures.back_mut() {
                Some((last_minute, count)) if *last_minute == minute => *count += failures,
                _ => entry.failures.push_back((minute, failures)),
            }
            while entry
                .failures
                .front()
                .is_some_and(|(first_minute, _)| first_minute * 60 + FAILURE_WINDOW_SECS < second)
            {
                entry.failures.pop_front();
            }
        }
    }

    pub(crate) fn record_pull(&self, topic: &str, messages: usize, elapsed: Duration) {
        self.totals
            .received
            .fetch_add(messages as u64, Ordering::Relaxed);
        self.record_pull_at(self.current_second(), topic, messages, elapsed);
    }

    fn record_pull_at(&self, second: u64, topic: &str, messages: usize, elapsed: Duration) {
        let change = |bucket: &mut Bucket| {
            bucket.pulls += 1;
            bucket.pulled_messages += messages as u64;
            bucket.pull_ms += millis(elapsed);
        };
        let failures = 0;
        self.update_bucket(second, topic, change, failures);
    }

    /// `elapsed` is the total handler time of these messages.
    pub(crate) fn record_consumed(&self, topic: &str, messages: usize, elapsed: Duration) {
        self.totals
            .consumed
            .fetch_add(messages as u64, Ordering::Relaxed);
        let (consumed, failed) = (messages as u64, 0);
        self.record_handled_at(self.current_second(), topic, consumed, failed, elapsed);
    }

    pub(crate) fn record_failure(&self, topic: &str, elapsed: Duration) {
        self.totals.failed.fetch_add(1, Ordering::Relaxed);
        let (consumed, failed) = (0, 1);
        self.record_handled_at(self.current_second(), topic, consumed, failed, elapsed);
    }

    fn record_handled_at(
        &self,
        second: u64,
        topic: &str,
        consumed: u64,
        failed: u64,
        elapsed: Duration,
    ) {
        let change = |bucket: &mut Bucket| {
            bucket.consumed += consumed;
            bucket.failed += failed;
            bucket.consume_time += elapsed;
        };
        self.update_bucket(second, topic, change, failed);
    }

    pub(crate) fn snapshot(&self, subscribed: &[String]) -> BTreeMap<String, ConsumeStatus> {
        self.snapshot_at(self.current_second(), subscribed)
    }

    fn snapshot_at(
        &self,
        now_second: u64,
        subscribed: &[String],
    ) -> BTreeMap<String, ConsumeStatus> {
        let topics = self.topics.lock();
        let status = |topic: &String| {
            let Some(entry) = topics.get(topic) else {
                return ConsumeStatus::default();
            };
            let recent = entry
                .buckets
                .iter()
                .filter(|bucket| bucket.second + RATE_WINDOW_SECS >= now_second);
            let mut total = Bucket::default();
            for bucket in recent {
                total.pulls += bucket.pulls;
                total.pulled_messages += bucket.pulled_messages;
                total.pull_ms += bucket.pull_ms;
                total.consumed += bucket.consumed;
                total.failed += bucket.failed;
                total.consume_time += bucket.consume_time;
            }
            let rate = |count: u64| count as f64 / RATE_WINDOW_SECS.min(now_second.max(1)) as f64;
            let mean = |sum: u64, count: u64| {
                if count == 0 {
                    0.0
                } else {
                    sum as f64 / count as f64
                }
            };
            let last_hour = entry
                .failures
                .iter()
                .filter(|(minute, _)| minute * 60 + FAILURE_WINDOW_SECS >= now_second);
            ConsumeStatus {
                consume_failed_msgs: last_hour
                    .map(|(_, count)| i64::try_from(*count).unwrap_or(i64::MAX))
                    .sum(),
                consume_failed_tps: rate(total.failed),
                consume_ok_tps: rate(total.consumed),
                consume_rt: mean(millis(total.consume_time), total.consumed + total.failed),
                pull_rt: mean(total.pull_ms, total.pulls),
                pull_tps: rate(total.pulled_messages),
            }
        };
        subscribed
            .iter()
            .map(|topic| (topic.clone(), status(topic)))
            .collect()
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_those_of_the_last_minute_and_failures_of_the_last_hour() {
        let stats = Stats::default();
        for second in 1..=10 {
            stats.record_pull_at(second, "t", 6, Duration::from_millis(4));
            stats.record_handled_at(second, "t", 1, 0, Duration::from_millis(2));
        }
        // One failure, after ten consumed messages. The mean handler time is (10 * 2 + 13) / 11 = 3 ms.
        stats.record_handled_at(10, "t", 0, 1, Duration::from_millis(13));
        let now = stats.snapshot_at(10, &["t".to_owned(), "u".to_owned()]);
        assert_eq!(
            (now["t"].pull_tps, now["t"].pull_rt, now["t"].consume_rt),
            (6.0, 4.0, 3.0)
        );
        assert_eq!(now["t"].consume_failed_msgs, 1);
        assert_eq!(now["u"], ConsumeStatus::default());
        let later = stats.snapshot_at(130, &["t".to_owned()]);
        assert_eq!(
            (later["t"].pull_tps, later["t"].consume_failed_msgs),
            (0.0, 1)
        );
    }
}
