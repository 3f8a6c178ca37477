//! Rates and latencies of the store's puts and gets, for the request `GET_BROKER_RUNTIME_INFO` (`AdminBrokerProcessor`
//! of RocketMQ 4.9.8). Put latency has two histograms: RocketMQ's coarse buckets, and fine log-linear buckets for
//! quantiles.

use std::collections::VecDeque;
use std::fmt::Write;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use crate::base::Mutex;

/// How many seconds of counts are kept. The longest rate covers 600 s.
const KEPT_SECONDS: usize = 601;
/// Upper bounds of the latency buckets in ms, with their names.
const COARSE_BUCKETS: [(u64, &str); 13] = [
    (0, "[<=0ms]"),
    (10, "[0~10ms]"),
    (50, "[10~50ms]"),
    (100, "[50~100ms]"),
    (200, "[100~200ms]"),
    (500, "[200~500ms]"),
    (1000, "[500ms~1s]"),
    (2000, "[1~2s]"),
    (3000, "[2~3s]"),
    (4000, "[3~4s]"),
    (5000, "[4~5s]"),
    (10_000, "[5~10s]"),
    (u64::MAX, "[10s~]"),
];
const BUCKETS_PER_DOUBLING: u64 = 8;
/// Number of fine buckets; they reach 2^40 µs.
const FINE_BUCKETS: usize = 40 * BUCKETS_PER_DOUBLING as usize;

/// The cumulative counters, sampled once a second.
#[derive(Debug, Clone, Copy, Default)]
struct Sample {
    at_ms: i64,
    put: u64,
    found: u64,
    missed: u64,
    delivered: u64,
}

/// The rates that the broker reports.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Rate {
    /// Messages stored.
    Put,
    /// Gets that found something.
    Found,
    /// Gets that found nothing.
    Missed,
    /// All gets.
    Gets,
    /// Messages delivered to consumers.
    Given,
}

#[derive(Debug)]
struct History {
    samples: VecDeque<Sample>,
    /// The current day, counted from 1970 in local time.
    day: i64,
    /// This and the next field hold the message totals at `[start of yesterday, start of today]`.
    put_at_midnight: [u64; 2],
    delivered_at_midnight: [u64; 2],
    minute_began_ms: i64,
    last_minute: Option<MinuteHistograms>,
}

#[derive(Debug, Clone)]
struct MinuteHistograms {
    coarse: [u64; COARSE_BUCKETS.len()],
    fine: Vec<u64>,
}

/// Statistics of the store. The counters are atomics, updated once for each batch of messages.
#[derive(Debug)]
pub(crate) struct StoreFigures {
    found: AtomicU64,
    missed: AtomicU64,
    delivered: AtomicU64,
    put_longest_ms: AtomicI64,
    get_longest_ms: AtomicI64,
    coarse: [AtomicU64; COARSE_BUCKETS.len()],
    fine: Vec<AtomicU64>,
    history: Mutex<History>,
}

/// Totals at the last two midnights and now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Totals {
    /// At the start of yesterday.
    pub yesterday: u64,
    /// At the start of today.
    pub today: u64,
    /// Now.
    pub now: u64,
}

fn local_day(now_ms: i64) -> i64 {
    let now = jiff::Timestamp::from_millisecond(now_ms).unwrap_or_default();
    let offset = minimq_protocol::time_zone::local().to_offset(now).seconds();
    (now_ms / 1000 + i64::from(offset)).div_euclid(86_400)
}

/// The fine bucket of a latency. Values below `BUCKETS_PER_DOUBLING` have a bucket each. Above that, the range between
/// two powers of two is split into that many equal buckets.
fn fine_bucket(micros: u64) -> usize {
    if micros < BUCKETS_PER_DOUBLING {
        return micros as usize;
    }
    let exponent = u64::from(micros.ilog2());
    let step = ((micros - (1 << exponent)) * BUCKETS_PER_DOUBLING) >> exponent;
    // The smallest exponent here is 3, and its buckets start at index `BUCKETS_PER_DOUBLING`: hence the `- 2`.
    (((exponent - 2) * BUCKETS_PER_DOUBLING + step) as usize).min(FINE_BUCKETS - 1)
}

/// The upper bound of a fine bucket, µs.
fn fine_upper_bound(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    if bucket < BUCKETS_PER_DOUBLING {
        return bucket;
    }
    let exponent = bucket / BUCKETS_PER_DOUBLING + 2;
    let step = bucket % BUCKETS_PER_DOUBLING;
    (1 << exponent) + ((step + 1) << exponent) / BUCKETS_PER_DOUBLING
}

impl StoreFigures {
    pub(super) fn new(now_ms: i64) -> Self {
        Self {
            found: AtomicU64::new(0),
            missed: AtomicU64::new(0),
            delivered: AtomicU64::new(0),
            put_longest_ms: AtomicI64::new(0),
            get_longest_ms: AtomicI64::new(0),
            coarse: Default::default(),
            fine: (0..FINE_BUCKETS).map(|_| AtomicU64::new(0)).collect(),
            history: Mutex::new(History {
                samples: VecDeque::with_capacity(KEPT_SECONDS),
                day: local_day(now_ms),
                put_at_midnight: [0; 2],
                delivered_at_midnight: [0; 2],
                minute_began_ms: now_ms,
                last_minute: None,
            }),
        }
    }

    /// Records how long it took to store messages.
    pub(crate) fn put_took(&self, messages: u64, time: Duration) {
        let ms = time.as_millis() as u64;
        let bucket = COARSE_BUCKETS
            .iter()
            .position(|(end, _)| ms <= *end)
            .unwrap_or(0);
        self.coarse[bucket].fetch_add(messages, Ordering::Relaxed);
        if let Some(fine) = self.fine.get(fine_bucket(time.as_micros() as u64)) {
            fine.fetch_add(messages, Ordering::Relaxed);
        }
        update_max(&self.put_longest_ms, ms as i64);
    }

    /// Records a read of a queue, with the number of messages found.
    pub(crate) fn get_took(&self, messages: usize, time: Duration) {
        if messages > 0 {
            self.found.fetch_add(1, Ordering::Relaxed);
            self.delivered.fetch_add(messages as u64, Ordering::Relaxed);
        } else {
            self.missed.fetch_add(1, Ordering::Relaxed);
        }
        update_max(&self.get_longest_ms, time.as_millis() as i64);
    }

    /// Takes a sample; called once a second. `put` is the total number of messages stored so far.
    pub(super) fn tick(&self, now_ms: i64, put: u64) {
        let delivered = self.delivered.load(Ordering::Relaxed);
        let mut history = self.history.lock();
        if history.samples.len() >= KEPT_SECONDS {
            history.samples.pop_front();
        }
        history.samples.push_back(Sample {
            at_ms: now_ms,
            put,
            found: self.found.load(Ordering::Relaxed),
            missed: self.missed.load(Ordering::Relaxed),
            delivered,
        });
        let day = local_day(now_ms);
        if day != history.day {
            history.day = day;
            history.put_at_midnight = [history.put_at_midnight[1], put];
            history.delivered_at_midnight = [history.delivered_at_midnight[1], delivered];
        }
        if now_ms - history.minute_began_ms >= 60_000 {
            history.minute_began_ms = now_ms;
            let take = |count: &AtomicU64| count.swap(0, Ordering::Relaxed);
            history.last_minute = Some(MinuteHistograms {
                coarse: std::array::from_fn(|bucket| take(&self.coarse[bucket])),
                fine: self.fine.iter().map(take).collect(),
            });
        }
    }

    /// The rates per second over the last 10, 60 and 600 s, separated by spaces. A window without enough samples yields
    /// an empty string.
    pub(crate) fn rates(&self, rate: Rate) -> String {
        let count = |sample: &Sample| match rate {
            Rate::Put => sample.put,
            Rate::Found => sample.found,
            Rate::Missed => sample.missed,
            Rate::Gets => sample.found + sample.missed,
            Rate::Given => sample.delivered,
        };
        let history = self.history.lock();
        let windows = [10, 60, 600].map(|window| {
            let samples = &history.samples;
            let first = samples
                .len()
                .checked_sub(window + 1)
                .and_then(|at| samples.get(at));
            let (Some(first), Some(last)) = (first, samples.back()) else {
                return String::new();
            };
            let ms = (last.at_ms - first.at_ms).max(1);
            let rate = count(last).saturating_sub(count(first)) as f64 * 1000.0 / ms as f64;
            format!("{rate:?}")
        });
        windows.join(" ")
    }

    /// The totals of stored messages at the last two midnights. The caller supplies the current total as `now`.
    pub(crate) fn put_totals(&self, now: u64) -> Totals {
        totals(self.history.lock().put_at_midnight, now)
    }

    /// The totals of messages delivered to consumers, at the last two midnights and now.
    pub(crate) fn given_totals(&self) -> Totals {
        let now = self.delivered.load(Ordering::Relaxed);
        totals(self.history.lock().delivered_at_midnight, now)
    }

    /// The longest put, ms.
    pub(crate) fn put_longest_ms(&self) -> i64 {
        self.put_longest_ms.load(Ordering::Relaxed)
    }

    /// The longest get, ms.
    pub(crate) fn get_longest_ms(&self) -> i64 {
        self.get_longest_ms.load(Ordering::Relaxed)
    }

    /// The number of messages stored in the last full minute, for each latency bucket. `None` during the first minute.
    pub(crate) fn put_distribution(&self) -> Option<String> {
        let history = self.history.lock();
        let minute = history.last_minute.as_ref()?;
        let mut text = String::new();
        for ((_, bucket), count) in COARSE_BUCKETS.iter().zip(minute.coarse) {
            let _ = write!(text, "{bucket}:{count} ");
        }
        Some(text)
    }

    /// The latency of the last minute's puts at this quantile (0 to 1), ms.
    pub(crate) fn put_latency_ms(&self, quantile: f64) -> f64 {
        let history = self.history.lock();
        let counts: Vec<u64> = match &history.last_minute {
            Some(minute) => minute.fine.clone(),
            None => self
                .fine
                .iter()
                .map(|c| c.load(Ordering::Relaxed))
                .collect(),
        };
        let total: u64 = counts.iter().sum();
        let rank = (total as f64 * quantile).ceil() as u64;
        let mut seen = 0;
        for (bucket, count) in counts.iter().enumerate() {
            seen += count;
            if *count > 0 && seen >= rank {
                return fine_upper_bound(bucket) as f64 / 1000.0;
            }
        }
        0.0
    }
}

fn update_max(longest: &AtomicI64, ms: i64) {
    if ms > longest.load(Ordering::Relaxed) {
        longest.fetch_max(ms, Ordering::Relaxed);
    }
}

fn totals([yesterday, today]: [u64; 2], now: u64) -> Totals {
    Totals {
        yesterday,
        today,
        now,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_appear_when_their_window_is_full() {
        let figures = StoreFigures::new(0);
        for second in 0..=11 {
            figures.tick(second * 1000, second as u64 * 5);
        }
        // Only the window of 10 s is full. The other two are empty strings.
        assert_eq!(figures.rates(Rate::Put), "5.0  ");
        assert_eq!(figures.rates(Rate::Given), "0.0  ");
    }

    #[test]
    fn times_of_puts_are_reported_by_class_and_percentile() {
        let figures = StoreFigures::new(0);
        assert_eq!(figures.put_distribution(), None);
        figures.put_took(98, Duration::from_micros(300));
        figures.put_took(2, Duration::from_millis(70));
        figures.tick(60_000, 100);
        let text = figures.put_distribution().unwrap();
        assert!(
            text.starts_with("[<=0ms]:98 [0~10ms]:0 [10~50ms]:0 [50~100ms]:2 "),
            "{text}"
        );
        assert!((0.3..0.35).contains(&figures.put_latency_ms(0.9)));
        assert!((70.0..80.0).contains(&figures.put_latency_ms(0.99)));
        assert_eq!(figures.put_longest_ms(), 70);
    }

    #[test]
    fn midnight_moves_totals() {
        let figures = StoreFigures::new(0);
        let day = 86_400_000;
        figures.tick(day, 10);
        figures.tick(2 * day, 25);
        let Totals {
            yesterday,
            today,
            now,
        } = figures.put_totals(30);
        assert_eq!((yesterday, today, now), (10, 25, 30));
    }
}
