//! A filter in use by a group for a topic: its code, its instance, its statistics, and how long it is paused after
//! a time-out.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use minimq_filter_engine::internal::{Explained, instantiate};
use minimq_filter_engine::{Deployment, FilterContext, FilterHash, Instance, InstanceError};
use minimq_protocol::body::FilterStats;
use parking_lot::Mutex;

use crate::evaluator::{Code, Evaluator};
use crate::statistics::{Counts, Statistics};

/// How long a filter is paused after it has timed out: at first, and at most. The pause doubles each time.
const BACK_OFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// A filter is considered quick after this many consecutive batches that each took less than this time.
const QUICK: (u32, Duration) = (16, Duration::from_micros(500));
/// After this many consecutive failures, a filter is reported as failing.
const FAILING: u64 = 20;
/// A queue counts as blocked for this long after a pull has failed again at the same message. Consumers repeat it within seconds.
const BLOCKED: Duration = Duration::from_secs(60);

/// The topic and group that use a filter.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) topic: Arc<str>,
    pub(crate) group: Arc<str>,
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ConsumerGroup: {} Topic: {}", self.group, self.topic)
    }
}

/// The instance of a filter. Locked while it processes messages.
pub(crate) type Slot = Arc<tokio::sync::Mutex<Option<Instance>>>;

#[derive(Debug, Default)]
struct BackOff {
    wait: Duration,
    until: Option<Instant>,
}

/// The message at which the last pull of a queue failed.
#[derive(Debug)]
struct Obstacle {
    offset: i64,
    failed_at: Instant,
    is_repeated: bool,
}

/// A filter in use.
pub(crate) struct ActiveFilter {
    pub(crate) key: Key,
    pub(crate) class_name: Arc<str>,
    /// `None` if a consumer has uploaded it.
    pub(crate) deployment: Option<Arc<Deployment>>,
    pub(crate) reads_bodies: bool,
    pub(crate) code: Code,
    slot: Slot,
    statistics: Mutex<Statistics>,
    back_off: Mutex<BackOff>,
    /// By queue id.
    obstacles: Mutex<HashMap<i32, Obstacle>>,
    /// The number of consecutive quick batches.
    quick: AtomicU32,
    /// How many messages its last batch had for each one that it kept.
    read_per_kept: AtomicU32,
}

impl ActiveFilter {
    pub(crate) fn new(key: Key, class_name: Arc<str>, code: impl Into<Code>) -> Self {
        let code = code.into();
        Self {
            key,
            class_name,
            deployment: None,
            reads_bodies: code.reads_bodies(),
            code,
            slot: Slot::default(),
            statistics: Mutex::default(),
            back_off: Mutex::default(),
            obstacles: Mutex::default(),
            quick: AtomicU32::new(0),
            read_per_kept: AtomicU32::new(1),
        }
    }

    /// The same filter with an instance, statistics and pauses of its own.
    pub(crate) fn for_trial(&self) -> Self {
        Self {
            deployment: self.deployment.clone(),
            ..Self::new(self.key.clone(), self.class_name.clone(), self.code.clone())
        }
    }

    /// SHA-256 of the upload.
    pub(crate) fn hash(&self) -> FilterHash {
        self.code.hash()
    }

    /// Its instance.
    pub(crate) fn slot(&self) -> &Slot {
        &self.slot
    }

    /// A module uses the instance in the slot, or a new one if there is none or it must be replaced. `limit` replaces the engine's
    /// time limit for a message.
    pub(crate) fn evaluator<'s>(
        &'s self,
        slot: &'s mut Option<Instance>,
        limit: Option<Duration>,
    ) -> Result<Evaluator<'s>, Explained<InstanceError>> {
        let module = match &self.code {
            Code::Module(module) => module,
            Code::Expression(expression) => return Ok(Evaluator::Expression(expression)),
        };
        // Drop the old instance first, because it counts towards the limits for the new one.
        let old = slot.take().filter(|instance| !instance.is_spent());
        let instance = match old {
            Some(instance) => instance,
            None => {
                let context = FilterContext {
                    topic: self.key.topic.clone(),
                    group: self.key.group.clone(),
                    class_name: self.class_name.clone(),
                };
                instantiate(module, context, self.deployment.clone())?
            }
        };
        let instance = slot.insert(instance);
        Ok(Evaluator::Module(match limit {
            Some(limit) => instance.batch_within(limit),
            None => instance.batch(),
        }))
    }

    /// Drops the instance if it is not in use.
    pub(crate) fn rest(&self) {
        if let Ok(mut slot) = self.slot.try_lock() {
            *slot = None;
        }
    }

    /// Pauses the filter, because it has timed out.
    pub(crate) fn timed_out(&self, now: Instant, offset: i64, reason: &str) {
        // The batch is counted only at its end, and whoever sees the pause before that needs its cause.
        self.statistics.lock().last_error = Some(format!("queue offset {offset}: {reason}"));
        let mut back_off = self.back_off.lock();
        back_off.wait = (back_off.wait * 2).clamp(BACK_OFF.0, BACK_OFF.1);
        back_off.until = Some(now + back_off.wait);
    }

    /// Ends the pauses, because a batch ended within its time.
    pub(crate) fn was_in_time(&self) {
        *self.back_off.lock() = BackOff::default();
    }

    /// Records the queue offset at which a batch failed, or that it did not.
    pub(crate) fn ended(&self, queue_id: i32, failed_offset: Option<i64>) {
        let mut obstacles = self.obstacles.lock();
        let before = obstacles.remove(&queue_id);
        if let Some(offset) = failed_offset {
            let is_repeated = before.is_some_and(|before| before.offset == offset);
            obstacles.insert(
                queue_id,
                Obstacle {
                    offset,
                    failed_at: Instant::now(),
                    is_repeated,
                },
            );
        }
    }

    /// Whether a queue cannot get past a message, however well the filter works on other queues.
    fn blocks_a_queue(&self, now: Instant) -> bool {
        let blocks =
            |obstacle: &Obstacle| obstacle.is_repeated && now < obstacle.failed_at + BLOCKED;
        self.obstacles.lock().values().any(blocks)
    }

    /// Records how long a batch took.
    pub(crate) fn took(&self, time: Duration) {
        // Batches of a filter run one after the other, so no update is lost.
        let row = if time < QUICK.1 {
            self.quick.load(Ordering::Relaxed).saturating_add(1)
        } else {
            0
        };
        self.quick.store(row, Ordering::Relaxed);
    }

    /// Records that a batch has kept so many of the messages that it has decided.
    pub(crate) fn kept(&self, kept: u64, decided: u64) {
        let ratio = u32::try_from(decided / kept.max(1)).unwrap_or(u32::MAX);
        self.read_per_kept.store(ratio.max(1), Ordering::Relaxed);
    }

    /// How many messages it probably needs to keep `count` of them.
    pub(crate) fn needs_for(&self, count: u32) -> u32 {
        count.saturating_mul(self.read_per_kept.load(Ordering::Relaxed))
    }

    /// Whether its last batches were all quick.
    pub(crate) fn is_quick(&self) -> bool {
        self.quick.load(Ordering::Relaxed) >= QUICK.0
    }

    /// How much longer it is paused.
    pub(crate) fn backs_off(&self, now: Instant) -> Option<Duration> {
        let until = self.back_off.lock().until?;
        Some(until.saturating_duration_since(now)).filter(|wait| !wait.is_zero())
    }

    /// Adds the statistics of a batch.
    pub(crate) fn count(&self, counts: Counts) {
        self.statistics.lock().add(counts);
    }

    /// Says so if it is paused.
    pub(crate) fn why_paused(&self) -> Option<String> {
        let wait = self.backs_off(Instant::now())?.as_millis().max(1);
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

    /// Its statistics. `users` is the number of connections that uploaded it.
    pub(crate) fn figures(&self, users: usize, now: Instant) -> FilterStats {
        let memory = self
            .slot
            .try_lock()
            .map_or(0, |slot| slot.as_ref().map_or(0, Instance::memory));
        let backs_off = self.backs_off(now).is_some();
        let sums = self.statistics.lock();
        let number = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        FilterStats {
            class_name: self.class_name.to_string(),
            consumer_group: self.key.group.to_string(),
            dropped: number(sums.dropped),
            failed: number(sums.failed),
            failures_in_a_row: number(sums.failures_in_a_row),
            hash: self.hash().to_string(),
            last_error: sums.last_error.clone(),
            matched: number(sums.matched),
            memory: number(memory as u64),
            module_size: number(self.code.size() as u64),
            p50_nanos: number(sums.quantile(0.5)),
            p99_nanos: number(sums.quantile(0.99)),
            received: number(sums.received()),
            state: match (
                backs_off,
                sums.failures_in_a_row >= FAILING || self.blocks_a_queue(now),
            ) {
                (true, _) => "backing off",
                (_, true) => "failing",
                _ => "active",
            }
            .to_owned(),
            topic: self.key.topic.to_string(),
            users: number(users as u64),
        }
    }

    /// Logs the statistics if they have changed.
    pub(crate) fn log_news(&self, users: usize, now: Instant) {
        if !self.statistics.lock().take_news() {
            return;
        }
        let figures = self.figures(users, now);
        tracing::info!(
            topic = figures.topic,
            group = figures.consumer_group,
            class = figures.class_name,
            received = figures.received,
            matched = figures.matched,
            dropped = figures.dropped,
            failed = figures.failed,
            p50_ns = figures.p50_nanos,
            p99_ns = figures.p99_nanos,
            memory = figures.memory,
            state = figures.state,
            hash = figures.hash,
            users = figures.users,
            last_error = figures.last_error,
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
        let key = Key {
            topic: "T".into(),
            group: "G".into(),
        };
        ActiveFilter::new(key, "C".into(), engine.compile(text.as_bytes()).unwrap())
    }

    #[test]
    fn a_filter_that_times_out_is_paused_for_one_to_thirty_seconds() {
        let (filter, mut now) = (filter(), Instant::now());
        assert_eq!(filter.backs_off(now), None);
        for seconds in [1, 2, 4, 8, 16, 30, 30] {
            filter.timed_out(now, 7, "why");
            let wait = Duration::from_secs(seconds);
            assert_eq!(filter.backs_off(now), Some(wait));
            assert_eq!(filter.figures(0, now).state, "backing off");
            now += wait;
            assert_eq!(filter.backs_off(now), None, "it gets another chance");
        }
        filter.was_in_time();
        filter.timed_out(now, 7, "why");
        assert_eq!(filter.backs_off(now), Some(Duration::from_secs(1)));
    }

    #[test]
    fn a_pause_has_its_cause_before_the_batch_is_counted() {
        let (filter, now) = (filter(), Instant::now());
        filter.timed_out(now, 7, "why");
        let figures = filter.figures(1, now);
        assert_eq!(figures.state, "backing off");
        assert_eq!(figures.last_error.as_deref(), Some("queue offset 7: why"));
    }

    #[test]
    fn a_filter_is_quick_after_several_quick_batches_until_a_slow_one() {
        let filter = filter();
        let quick = || {
            for _ in 0..15 {
                filter.took(Duration::from_micros(400));
            }
        };
        quick();
        assert!(!filter.is_quick());
        filter.took(Duration::ZERO);
        assert!(filter.is_quick());
        filter.took(Duration::from_micros(500));
        assert!(!filter.is_quick());
        quick();
        assert!(!filter.is_quick(), "it begins anew");
    }

    #[test]
    fn with_twenty_failures_in_a_row_it_is_called_failing() {
        let (filter, now) = (filter(), Instant::now());
        let fail = |times| {
            filter.count(Counts {
                failed: times,
                failed_at_end: times,
                error: Some("queue offset 7: why".to_owned()),
                ..Counts::default()
            })
        };
        fail(19);
        assert_eq!(filter.figures(1, now).state, "active");
        fail(1);
        let figures = filter.figures(1, now);
        assert_eq!((figures.state.as_str(), figures.users), ("failing", 1));
        assert_eq!(figures.last_error.as_deref(), Some("queue offset 7: why"));
        filter.count(Counts {
            matched: 1,
            ..Counts::default()
        });
        assert_eq!(filter.figures(1, now).state, "active");
    }

    /// Collects log output.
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
            filter.log_news(1, now);
            assert!(log.0.lock().is_empty(), "it has seen nothing yet");
            filter.count(Counts {
                matched: 2,
                dropped: 5,
                failed: 1,
                failed_at_end: 1,
                nanos: vec![300; 8],
                error: Some("no price".to_owned()),
            });
            filter.log_news(3, now);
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
            filter.log_news(3, now);
            assert!(log.0.lock().is_empty(), "nothing new");
        });
    }

    #[test]
    fn an_unused_instance_is_dropped_and_created_again() {
        let filter = filter();
        let memory = || filter.figures(0, Instant::now()).memory;
        assert_eq!(memory(), 0);
        filter
            .evaluator(&mut filter.slot().try_lock().unwrap(), None)
            .unwrap();
        assert_eq!(memory(), 65_536);
        filter.rest();
        assert_eq!(memory(), 0);
        filter
            .evaluator(&mut filter.slot().try_lock().unwrap(), None)
            .unwrap();
        assert_eq!(memory(), 65_536);
    }
}
