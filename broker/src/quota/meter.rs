//! The token bucket of one quota.
//!
//! A request passes whenever the balance is not negative, and may leave a debt. So a batch that is larger than the
//! bucket gets through, and small requests do not starve large ones.
//!
//! The quota `log.bytes` is not a rate, and ignores the balance. It limits a topic's size in the commit log, which
//! `log_bytes.rs` estimates.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::QuotaUsage;
use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;
use tokio::time::Instant;

use crate::base::{Mutex, Refusal};

use super::log_bytes::MEASURE_INTERVAL;
use super::{Owner, QuotaKind};

/// The bucket holds the tokens that accrue in this time. Over ten seconds, a burst can therefore exceed the limit by
/// 2.5 %.
const BURST: Duration = Duration::from_millis(250);
/// The reported rate is the average over this many complete seconds.
const RATE_SECONDS: usize = 5;

/// The amount that a quota allows, by where it comes from.
#[derive(Clone, Copy, Debug)]
pub(super) enum Limit {
    Attribute(i64),
    DiskShare(i64),
}

impl Limit {
    pub(super) fn amount(self) -> i64 {
        match self {
            Self::Attribute(amount) | Self::DiskShare(amount) => amount,
        }
    }
}

#[derive(Debug)]
pub(super) struct Meter {
    owner: Owner,
    name: String,
    pub(super) key: QuotaKind,
    bucket: Mutex<Bucket>,
}

#[derive(Debug)]
struct Bucket {
    /// Tokens per second, or bytes for `log.bytes`. At least 1.
    limit: i64,
    is_disk_share: bool,
    balance: f64,
    refilled_at: Instant,
    used: i64,
    /// The usage in each second, the current second first.
    recent: [i64; RATE_SECONDS + 1],
    current_second_start: Instant,
    limited_requests: i64,
    dropped_oneway_sends: i64,
    last_limited: Option<Instant>,
    /// Set only for the quota `log.bytes`.
    log_size: Option<LogSize>,
}

#[derive(Debug)]
struct LogSize {
    /// The last estimate, plus the bytes sent since then.
    bytes: i64,
    measured_at: Option<Instant>,
    /// The factor by which estimates are multiplied, found by sampling the topic's queue files.
    correction: f64,
}

fn capacity(limit: i64) -> f64 {
    limit as f64 * BURST.as_secs_f64()
}

impl Bucket {
    fn add(&mut self, amount: f64) {
        self.balance = (self.balance + amount).min(capacity(self.limit));
    }

    fn refill(&mut self, now: Instant) {
        // `now` was read before locking, so another thread may already have refilled up to a later time.
        let now = now.max(self.refilled_at);
        self.add((now - self.refilled_at).as_secs_f64() * self.limit as f64);
        self.refilled_at = now;
        let seconds = (now - self.current_second_start).as_secs();
        if seconds > 0 {
            self.current_second_start += Duration::from_secs(seconds);
            let seconds_passed = self.recent.len().min(seconds as usize);
            self.recent.rotate_right(seconds_passed);
            self.recent[..seconds_passed].fill(0);
        }
    }
}

impl Meter {
    pub(super) fn new(owner: Owner, name: &str, key: QuotaKind, limit: i64, now: Instant) -> Self {
        let bucket = Bucket {
            limit,
            is_disk_share: false,
            balance: capacity(limit),
            refilled_at: now,
            used: 0,
            recent: Default::default(),
            current_second_start: now,
            limited_requests: 0,
            dropped_oneway_sends: 0,
            last_limited: None,
            log_size: (key == QuotaKind::LogBytes).then_some(LogSize {
                bytes: 0,
                measured_at: None,
                correction: 1.0,
            }),
        };
        Self {
            owner,
            name: name.to_owned(),
            key,
            bucket: Mutex::new(bucket),
        }
    }

    pub(super) fn limit(&self) -> i64 {
        self.bucket.lock().limit
    }

    /// Changing the limit clears the debt, which might take hours to pay at a low rate.
    pub(super) fn set_limit(&self, limit: Limit) {
        let mut bucket = self.bucket.lock();
        bucket.is_disk_share = matches!(limit, Limit::DiskShare(_));
        let limit = limit.amount();
        if bucket.limit != limit {
            bucket.limit = limit;
            bucket.balance = capacity(limit);
        }
    }

    /// Whether the caller has to estimate the topic's size. Returns true only once per `MEASURE_INTERVAL`.
    pub(super) fn starts_measuring(&self, now: Instant) -> bool {
        let mut bucket = self.bucket.lock();
        let is_due = |size: &&mut LogSize| {
            size.measured_at
                .is_none_or(|at| now - at >= MEASURE_INTERVAL)
        };
        let due = bucket.log_size.as_mut().filter(is_due);
        due.map(|size| size.measured_at = Some(now)).is_some()
    }

    pub(super) fn corrected(&self, estimate: i64) -> i64 {
        let bucket = self.bucket.lock();
        let correction = bucket.log_size.as_ref().map_or(1.0, |size| size.correction);
        (estimate as f64 * correction) as i64
    }

    pub(super) fn set_stored(&self, estimate: i64) {
        let bytes = self.corrected(estimate);
        if let Some(size) = &mut self.bucket.lock().log_size {
            size.bytes = bytes;
        }
    }

    pub(super) fn set_correction(&self, correction: f64) {
        if let Some(size) = &mut self.bucket.lock().log_size {
            size.correction = correction;
        }
    }

    /// Returns `None` if a request may pass now. A send to a topic that is too large has to wait for the next estimate.
    fn time_to_repay_debt(&self, now: Instant) -> Option<Duration> {
        let mut bucket = self.bucket.lock();
        bucket.refill(now);
        if let Some(size) = &bucket.log_size {
            return (size.bytes >= bucket.limit).then_some(MEASURE_INTERVAL);
        }
        (bucket.balance < 0.0)
            .then(|| Duration::from_secs_f64(-bucket.balance / bucket.limit as f64))
    }

    /// Takes tokens in advance. `settle` later corrects the amount.
    pub(super) fn reserve(&self, amount: usize) {
        self.bucket.lock().balance -= amount as f64;
    }

    pub(super) fn settle(&self, reserved: usize, used: usize) {
        let mut bucket = self.bucket.lock();
        bucket.add(reserved as f64 - used as f64);
        bucket.used += used as i64;
        bucket.recent[0] += used as i64;
        if let Some(size) = &mut bucket.log_size {
            size.bytes += used as i64;
        }
    }

    pub(super) fn usage(&self, now: Instant) -> QuotaUsage {
        let mut usage = QuotaUsage::default();
        usage.kind = self.owner.noun().to_owned();
        usage.name = self.name.clone();
        usage.quota = self.key.attribute().key.to_owned();
        let mut bucket = self.bucket.lock();
        bucket.refill(now);
        usage.limit = bucket.limit;
        usage.is_disk_share = bucket.is_disk_share;
        usage.rate = bucket.recent[1..].iter().sum::<i64>() as f64 / RATE_SECONDS as f64;
        usage.used = bucket.used;
        usage.stored = bucket.log_size.as_ref().map(|size| size.bytes);
        usage.limited = bucket.limited_requests;
        usage.dropped = bucket.dropped_oneway_sends;
        usage.limited_ago_ms = bucket
            .last_limited
            .map(|last| (now - last).as_millis() as i64);
        usage
    }
}

/// Fails if any quota is exceeded. The error names the quota with the longest wait.
pub(super) fn check_all(meters: &[Option<Arc<Meter>>], now: Instant) -> Result<(), Exceeded> {
    let waits = meters
        .iter()
        .flatten()
        .filter_map(|meter| Some((meter, meter.time_to_repay_debt(now)?)));
    match waits.max_by_key(|(_, wait)| *wait) {
        Some((meter, wait)) => Err(Exceeded {
            meter: meter.clone(),
            wait,
        }),
        None => Ok(()),
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Exceeded {
    meter: Arc<Meter>,
    pub(crate) wait: Duration,
}

impl Exceeded {
    pub(crate) fn count_limited(&self) {
        let mut bucket = self.meter.bucket.lock();
        bucket.limited_requests += 1;
        bucket.last_limited = Some(Instant::now());
    }

    /// Counts a refused one-way send, whose sender gets no answer.
    pub(crate) fn count_dropped(&self) {
        self.meter.bucket.lock().dropped_oneway_sends += 1;
    }

    /// The wait, rounded up.
    pub(crate) fn wait_ms(&self) -> u128 {
        self.wait.as_millis() + 1
    }

    /// Uses the code `FLOW_CONTROL`, because RocketMQ's producers retry at once if they get `SYSTEM_ERROR`,
    /// `SYSTEM_BUSY` or `SERVICE_NOT_AVAILABLE`.
    pub(crate) fn to_refusal(&self) -> Refusal {
        Refusal::new(response::FLOW_CONTROL, self.remark()).with_kind(RefusalKind::Quota)
    }

    fn remark(&self) -> String {
        let meter = &self.meter;
        if meter.bucket.lock().is_disk_share {
            return format!(
                "topic {} holds most of the log, and the disk is nearly full. Its sends are refused, so that other \
                 topics go on: `mqadmin cluster health` says how to make room",
                meter.name
            );
        }
        let unit_and_advice = match meter.key {
            QuotaKind::LogBytes => {
                ": raise it, or wait until the topic's oldest log files expire".to_owned()
            }
            _ => format!(" per second: try again in {} ms", self.wait_ms()),
        };
        format!(
            "{} {} has used up its quota {}={}{unit_and_advice}",
            meter.owner.noun(),
            meter.name,
            meter.key.attribute().key,
            meter.limit(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn ten_seconds_of_a_flood_are_within_five_percent_of_the_limit() {
        for (limit, amount, every_ms) in [
            (10, 1, 1),
            (1000, 1, 200),
            (1000, 32, 7),
            (1 << 20, 1024, 20),
        ] {
            let created = Instant::now();
            let meter = Meter::new(Owner::Topic, "T", QuotaKind::SendRate, limit, created);
            // A long idle time must not add to the burst.
            let begin = created + 3600 * SECOND;
            for ms in (0..10_000).step_by(every_ms) {
                while meter
                    .time_to_repay_debt(begin + Duration::from_millis(ms))
                    .is_none()
                {
                    let reserved = 0;
                    meter.settle(reserved, amount);
                }
            }
            let usage = meter.usage(begin + 10 * SECOND);
            for rate in [usage.used as f64 / 10.0, usage.rate] {
                assert!((rate / limit as f64 - 1.0).abs() < 0.05, "{usage:?}");
            }
            assert_eq!(meter.usage(begin + 20 * SECOND).rate, 0.0);
        }
    }

    #[test]
    fn a_debt_is_paid_by_time_by_an_unused_reservation_or_by_a_new_limit() {
        let now = Instant::now();
        let meter = Meter::new(Owner::Group, "G", QuotaKind::ConsumeRate, 4, now);
        // At 4 tokens a second, the full bucket holds 1 token. So this leaves a debt of 40.
        meter.reserve(41);
        assert_eq!(meter.time_to_repay_debt(now), Some(10 * SECOND));
        assert_eq!(meter.time_to_repay_debt(now + SECOND), Some(9 * SECOND));
        // The 20 unused tokens reduce the debt from 36 to 16. Setting the same limit again does not clear it.
        meter.settle(41, 21);
        meter.set_limit(Limit::Attribute(4));
        assert_eq!(meter.time_to_repay_debt(now + SECOND), Some(4 * SECOND));
        meter.set_limit(Limit::Attribute(i64::MAX));
        assert_eq!(meter.time_to_repay_debt(now + SECOND), None);
    }
}
