//! One counter, such as the messages sent to a topic. Periodic samples of its totals give the sum, rate and average
//! over the last minute, hour and day.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicI64, Ordering};

use minimq_protocol::body::BrokerStatsItem;

use crate::base::Mutex;

/// The period that statistics cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Period {
    /// The last minute, sampled every 10 s.
    Minute,
    /// The last hour, sampled every 10 min.
    Hour,
    /// The last day, sampled every hour.
    Day,
}

impl Period {
    /// Returns the interval between samples in ms, and the number of samples to keep.
    fn sampling(self) -> (i64, usize) {
        match self {
            Self::Minute => (10_000, 7),
            Self::Hour => (600_000, 7),
            Self::Day => (3_600_000, 25),
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    at_ms: i64,
    value: i64,
    times: i64,
}

/// A running total (`value`) and the number of events that contributed to it (`times`).
#[derive(Debug, Default)]
pub(crate) struct Item {
    value: AtomicI64,
    times: AtomicI64,
    /// The recent samples, oldest first, indexed by `Period`.
    samples: Mutex<[VecDeque<Sample>; 3]>,
}

impl Item {
    /// Records `times` events whose values add up to `value`.
    pub(crate) fn add(&self, value: i64, times: i64) {
        self.value.fetch_add(value, Ordering::Relaxed);
        self.times.fetch_add(times, Ordering::Relaxed);
    }

    /// The total so far.
    pub(crate) fn sum(&self) -> i64 {
        self.value.load(Ordering::Relaxed)
    }

    /// Takes a sample.
    pub(crate) fn sample(&self, period: Period, now_ms: i64) {
        let (interval_ms, max_samples) = period.sampling();
        let mut samples = self.samples.lock();
        let list = &mut samples[period as usize];
        // Start with a zero sample one interval earlier, so that the first real sample already gives a rate.
        if list.is_empty() {
            list.push_back(Sample {
                at_ms: now_ms - interval_ms,
                value: 0,
                times: 0,
            });
        }
        list.push_back(Sample {
            at_ms: now_ms,
            value: self.value.load(Ordering::Relaxed),
            times: self.times.load(Ordering::Relaxed),
        });
        if list.len() > max_samples {
            list.pop_front();
        }
    }

    /// The sum, the rate per second (`tps`) and the average per event (`avgpt`) between the period's oldest and newest
    /// sample.
    pub(crate) fn figures(&self, period: Period) -> BrokerStatsItem {
        let samples = self.samples.lock();
        let list = &samples[period as usize];
        let (Some(first), Some(last)) = (list.front(), list.back()) else {
            return BrokerStatsItem::default();
        };
        let sum = last.value - first.value;
        let scaled_sum_per = |divisor: i64, factor: f64| {
            if divisor > 0 {
                sum as f64 * factor / divisor as f64
            } else {
                0.0
            }
        };
        let (elapsed_ms, events) = (last.at_ms - first.at_ms, last.times - first.times);
        BrokerStatsItem {
            sum,
            tps: scaled_sum_per(elapsed_ms, 1000.0),
            avgpt: scaled_sum_per(events, 1.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_span_the_samples_kept() {
        let item = Item::default();
        assert_eq!(item.figures(Period::Minute), BrokerStatsItem::default());
        item.add(30, 10);
        item.sample(Period::Minute, 10_000);
        let figures = item.figures(Period::Minute);
        assert_eq!((figures.sum, figures.tps, figures.avgpt), (30, 3.0, 3.0));
        for n in 2..=20 {
            item.add(10, 1);
            item.sample(Period::Minute, n * 10_000);
        }
        // The 7 samples that are kept span 6 intervals of 10 s, each with one event of value 10.
        let figures = item.figures(Period::Minute);
        assert_eq!((figures.sum, figures.tps, figures.avgpt), (60, 1.0, 10.0));
        assert_eq!(item.figures(Period::Day), BrokerStatsItem::default());
    }
}
