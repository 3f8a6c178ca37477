//! The run-time state of a filter that a consumer group uses for a topic.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use minimq_filter_engine::{Deployment, FilterContext, FilterHash, Instance, InstanceError};
use minimq_protocol::body::FilterStats;
use parking_lot::Mutex;

use crate::evaluator::{Evaluator, FilterCode};
use crate::statistics::{BatchCounts, Statistics};

/// The backoff doubles with each timeout or failed start.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// A filter counts as fast after this many consecutive batches that each took less than `FAST_BATCH_TIME`.
const MIN_FAST_STREAK: u32 = 16;
const FAST_BATCH_TIME: Duration = Duration::from_micros(500);
/// After this many consecutive failures, a filter is reported as failing.
const FAILING_THRESHOLD: u64 = 20;
/// When consecutive pulls fail at the same message, the filter is reported as failing for this long after the last
/// failure. Consumers retry within seconds, so the report lasts as long as that message blocks its queue.
const BLOCKED_WINDOW: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct FilterKey {
    pub(crate) topic: Arc<str>,
    pub(crate) group: Arc<str>,
}

impl fmt::Display for FilterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ConsumerGroup: {} Topic: {}", self.group, self.topic)
    }
}

/// Holds a filter's instance between batches. It is locked while a batch runs.
pub(crate) type InstanceSlot = Arc<tokio::sync::Mutex<Option<Instance>>>;

#[derive(Debug, Default)]
struct BackOff {
    wait: Duration,
    until: Option<Instant>,
}

/// The message at which the last pull of a queue failed.
#[derive(Debug)]
struct FailedMessage {
    offset: i64,
    failed_at: Instant,
    /// Whether the previous pull also failed at this offset.
    is_repeated: bool,
}

pub(crate) struct ActiveFilter {
    pub(crate) key: FilterKey,
    pub(crate) class_name: Arc<str>,
    /// `None` if a consumer has uploaded the filter.
    pub(crate) deployment: Option<Arc<Deployment>>,
    pub(crate) reads_bodies: bool,
    pub(crate) code: FilterCode,
    slot: InstanceSlot,
    statistics: Mutex<Statistics>,
    back_off: Mutex<BackOff>,
    /// By queue id.
    failed_messages: Mutex<HashMap<i32, FailedMessage>>,
    fast_streak: AtomicU32,
    /// How many messages the last batch evaluated for each one that it kept.
    evaluated_per_kept: AtomicU32,
}

impl ActiveFilter {
    pub(crate) fn new(key: FilterKey, class_name: Arc<str>, code: impl Into<FilterCode>) -> Self {
        let code = code.into();
        Self {
            key,
            class_name,
            deployment: None,
            reads_bodies: code.reads_bodies(),
            code,
            slot: InstanceSlot::default(),
            statistics: Mutex::default(),
            back_off: Mutex::default(),
            failed_messages: Mutex::default(),
            fast_streak: AtomicU32::new(0),
            evaluated_per_kept: AtomicU32::new(1),
        }
    }

    /// The copy has its own instance, statistics and backoff.
    pub(crate) fn clone_for_test_run(&self) -> Self {
        Self {
            deployment: self.deployment.clone(),
            ..Self::new(self.key.clone(), self.class_name.clone(), self.code.clone())
        }
    }

    pub(crate) fn hash(&self) -> FilterHash {
        self.code.hash()
    }

    pub(crate) fn slot(&self) -> &InstanceSlot {
        &self.slot
    }

    /// Prepares the filter for a batch. `limit` overrides the engine's time limit for a message.
    pub(crate) fn evaluator<'s>(
        &'s self,
        slot: &'s mut Option<Instance>,
        limit: Option<Duration>,
    ) -> Result<Evaluator<'s>, InstanceError> {
        let module = match &self.code {
            FilterCode::Module(module) => module,
            FilterCode::Expression(expression) => return Ok(Evaluator::Expression(expression)),
        };
        // A spent instance still counts towards the engine's limits, so drop it before creating its replacement.
        let reusable = slot.take().filter(|instance| !instance.is_spent());
        let instance = match reusable {
            Some(instance) => instance,
            None => {
                let context = FilterContext {
                    topic: self.key.topic.clone(),
                    group: self.key.group.clone(),
                    class_name: self.class_name.clone(),
                };
                module.instantiate(context, self.deployment.clone())?
            }
        };
        let instance = slot.insert(instance);
        Ok(Evaluator::Module(match limit {
            Some(limit) => instance.batch_within(limit),
            None => instance.batch(),
        }))
    }

    pub(crate) fn drop_idle_instance(&self) {
        if let Ok(mut slot) = self.slot.try_lock() {
            *slot = None;
        }
    }

    pub(crate) fn start_backoff(&self, now: Instant, offset: i64, reason: &str) {
        // Record the error now. The batch's statistics are added only when it ends, but another pull may see the
        // backoff before then, and needs its cause.
        self.statistics.lock().last_error = Some(format!("queue offset {offset}: {reason}"));
        let mut back_off = self.back_off.lock();
        back_off.wait = (back_off.wait * 2).clamp(INITIAL_BACKOFF, MAX_BACKOFF);
        back_off.until = Some(now + back_off.wait);
    }

    pub(crate) fn reset_backoff(&self) {
        *self.back_off.lock() = BackOff::default();
    }

    /// `failed_offset` is the queue offset at which the batch failed, if it did.
    pub(crate) fn record_batch_end(&self, queue_id: i32, failed_offset: Option<i64>) {
        let mut failed_messages = self.failed_messages.lock();
        let before = failed_messages.remove(&queue_id);
        if let Some(offset) = failed_offset {
            let is_repeated = before.is_some_and(|before| before.offset == offset);
            failed_messages.insert(
                queue_id,
                FailedMessage {
                    offset,
                    failed_at: Instant::now(),
                    is_repeated,
                },
            );
        }
    }

    /// Whether the filter keeps failing on one message, and so blocks that message's queue.
    fn blocks_a_queue(&self, now: Instant) -> bool {
        let blocks =
            |failed: &FailedMessage| failed.is_repeated && now < failed.failed_at + BLOCKED_WINDOW;
        self.failed_messages.lock().values().any(blocks)
    }

    pub(crate) fn record_duration(&self, time: Duration) {
        // Batches of a filter run one after the other, so no update is lost.
        let streak = if time < FAST_BATCH_TIME {
            self.fast_streak.load(Ordering::Relaxed).saturating_add(1)
        } else {
            0
        };
        self.fast_streak.store(streak, Ordering::Relaxed);
    }

    pub(crate) fn record_selectivity(&self, kept: u64, evaluated: u64) {
        let ratio = u32::try_from(evaluated / kept.max(1)).unwrap_or(u32::MAX);
        self.evaluated_per_kept
            .store(ratio.max(1), Ordering::Relaxed);
    }

    /// Estimates how many messages must be read for the filter to keep `count`.
    pub(crate) fn estimate_reads_for(&self, count: u32) -> u32 {
        count.saturating_mul(self.evaluated_per_kept.load(Ordering::Relaxed))
    }

    /// Whether the recent batches were all fast, so that the filter may run inline.
    pub(crate) fn is_fast(&self) -> bool {
        self.fast_streak.load(Ordering::Relaxed) >= MIN_FAST_STREAK
    }

    pub(crate) fn remaining_backoff(&self, now: Instant) -> Option<Duration> {
        let until = self.back_off.lock().until?;
        Some(until.saturating_duration_since(now)).filter(|wait| !wait.is_zero())
    }

    pub(crate) fn record_counts(&self, counts: BatchCounts) {
        self.statistics.lock().add(counts);
    }

    /// An error message if the filter is in its backoff.
    pub(crate) fn backoff_reason(&self) -> Option<String> {
        let wait = self.remaining_backoff(Instant::now())?.as_millis().max(1);
        let error = self
            .statistics
            .lock()
            .last_error
            .clone()
            .unwrap_or_default();
        Some(format!(
            "the filter is not run for another {wait} ms, since it failed: {error}"
        ))
    }

    /// `uploaders` is the number of connections that uploaded the filter.
    pub(crate) fn stats(&self, uploaders: usize, now: Instant) -> FilterStats {
        // While the instance is busy with a batch, report its memory as 0 instead of waiting for it.
        let memory = self
            .slot
            .try_lock()
            .map_or(0, |slot| slot.as_ref().map_or(0, Instance::memory));
        let backs_off = self.remaining_backoff(now).is_some();
        let totals = self.statistics.lock();
        let to_i64 = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        FilterStats {
            class_name: self.class_name.to_string(),
            consumer_group: self.key.group.to_string(),
            dropped: to_i64(totals.dropped),
            failed: to_i64(totals.failed),
            failures_in_a_row: to_i64(totals.consecutive_failures),
            hash: self.hash().to_string(),
            last_error: totals.last_error.clone(),
            matched: to_i64(totals.kept),
            memory: to_i64(memory as u64),
            module_size: to_i64(self.code.size() as u64),
            p50_nanos: to_i64(totals.quantile(0.5)),
            p99_nanos: to_i64(totals.quantile(0.99)),
            received: to_i64(totals.received()),
            state: match (
                backs_off,
                totals.consecutive_failures >= FAILING_THRESHOLD || self.blocks_a_queue(now),
            ) {
                (true, _) => "backing off",
                (_, true) => "failing",
                _ => "active",
            }
            .to_owned(),
            topic: self.key.topic.to_string(),
            users: to_i64(uploaders as u64),
        }
    }

    pub(crate) fn log_stats_if_changed(&self, uploaders: usize, now: Instant) {
        if !self.statistics.lock().take_changed() {
            return;
        }
        let stats = self.stats(uploaders, now);
        tracing::info!(
            topic = stats.topic,
            group = stats.consumer_group,
            class = stats.class_name,
            received = stats.received,
            matched = stats.matched,
            dropped = stats.dropped,
            failed = stats.failed,
            p50_ns = stats.p50_nanos,
            p99_ns = stats.p99_nanos,
            memory = stats.memory,
            state = stats.state,
            hash = stats.hash,
            users = stats.users,
            last_error = stats.last_error,
            "filter"
        );
    }
}

impl fmt::Debug for ActiveFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "ActiveFilter({}, {}, {})",
            self.key,
            self.class_name,
            self.hash()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use minimq_filter_engine::{Engine, EngineConfig};

    fn filter() -> ActiveFilter {
        let text = "(module (memory (export \"memory\") 1) (func (export \"minimq_filter_abi_1\"))
            (func (export \"filter\") (result i32) i32.const 1))";
        let engine = Engine::new(EngineConfig::default()).unwrap();
        let key = FilterKey {
            topic: "T".into(),
            group: "G".into(),
        };
        ActiveFilter::new(key, "C".into(), engine.compile(text.as_bytes()).unwrap())
    }

    #[test]
    fn a_filter_that_times_out_is_paused_for_one_to_thirty_seconds() {
        let (filter, mut now) = (filter(), Instant::now());
        assert_eq!(filter.remaining_backoff(now), None);
        for seconds in [1, 2, 4, 8, 16, 30, 30] {
            filter.start_backoff(now, 7, "why");
            let wait = Duration::from_secs(seconds);
            assert_eq!(filter.remaining_backoff(now), Some(wait));
            assert_eq!(filter.stats(0, now).state, "backing off");
            now += wait;
            assert_eq!(
                filter.remaining_backoff(now),
                None,
                "it gets another chance"
            );
        }
        filter.reset_backoff();
        filter.start_backoff(now, 7, "why");
        assert_eq!(filter.remaining_backoff(now), Some(Duration::from_secs(1)));
    }

    #[test]
    fn a_pause_has_its_cause_before_the_batch_is_counted() {
        let (filter, now) = (filter(), Instant::now());
        filter.start_backoff(now, 7, "why");
        let stats = filter.stats(1, now);
        assert_eq!(stats.state, "backing off");
        assert_eq!(stats.last_error.as_deref(), Some("queue offset 7: why"));
    }

    #[test]
    fn a_filter_is_quick_after_several_quick_batches_until_a_slow_one() {
        let filter = filter();
        let run_15_fast_batches = || {
            for _ in 0..15 {
                filter.record_duration(Duration::from_micros(400));
            }
        };
        run_15_fast_batches();
        assert!(!filter.is_fast());
        filter.record_duration(Duration::ZERO);
        assert!(filter.is_fast());
        filter.record_duration(Duration::from_micros(500));
        assert!(!filter.is_fast());
        run_15_fast_batches();
        assert!(!filter.is_fast(), "the slow batch has reset the streak");
    }

    #[test]
    fn with_twenty_failures_in_a_row_it_is_called_failing() {
        let (filter, now) = (filter(), Instant::now());
        let fail = |times| {
            filter.record_counts(BatchCounts {
                failed: times,
                trailing_failures: times,
                error: Some("queue offset 7: why".to_owned()),
                ..BatchCounts::default()
            })
        };
        fail(19);
        assert_eq!(filter.stats(1, now).state, "active");
        fail(1);
        let stats = filter.stats(1, now);
        assert_eq!((stats.state.as_str(), stats.users), ("failing", 1));
        assert_eq!(stats.last_error.as_deref(), Some("queue offset 7: why"));
        filter.record_counts(BatchCounts {
            kept: 1,
            ..BatchCounts::default()
        });
        assert_eq!(filter.stats(1, now).state, "active");
    }

    #[derive(Clone, Default)]
    struct Log(Arc<Mutex<Vec<u8>>>);

    impl std::io::Write for Log {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn changed_statistics_are_logged() {
        let (filter, log) = (filter(), Log::default());
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, || {
            let now = Instant::now();
            filter.log_stats_if_changed(1, now);
            assert!(
                log.0.lock().is_empty(),
                "the filter has seen no message yet"
            );
            filter.record_counts(BatchCounts {
                kept: 2,
                dropped: 5,
                failed: 1,
                trailing_failures: 1,
                nanos: vec![300; 8],
                error: Some("no price".to_owned()),
            });
            filter.log_stats_if_changed(3, now);
            let lines = String::from_utf8(std::mem::take(&mut *log.0.lock())).unwrap();
            for figure in [
                "topic=\"T\" group=\"G\" class=\"C\"",
                "received=8 matched=2 dropped=5 failed=1",
                "p50_ns=3",
                "p99_ns=3",
                "last_error=\"no price\"",
                "memory=0 state=\"active\"",
                &format!("hash=\"{}\" users=3", filter.hash()),
            ] {
                assert!(lines.contains(figure), "{figure}: {lines}");
            }
            assert_eq!(lines.lines().count(), 1, "{lines}");
            filter.log_stats_if_changed(3, now);
            assert!(log.0.lock().is_empty(), "nothing new");
        });
    }

    #[test]
    fn an_unused_instance_is_dropped_and_created_again() {
        let filter = filter();
        let memory = || filter.stats(0, Instant::now()).memory;
        assert_eq!(memory(), 0);
        filter
            .evaluator(&mut filter.slot().try_lock().unwrap(), None)
            .unwrap();
        assert_eq!(memory(), 65_536);
        filter.drop_idle_instance();
        assert_eq!(memory(), 0);
        filter
            .evaluator(&mut filter.slot().try_lock().unwrap(), None)
            .unwrap();
        assert_eq!(memory(), 65_536);
    }
}
