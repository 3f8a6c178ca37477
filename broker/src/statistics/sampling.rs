//! When samples of the statistics are taken.

use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_common::clock::Clock;
use minimq_store::Store;
use tokio_util::sync::CancellationToken;

use super::{Period, Stats};

/// How often the minute is sampled.
const MINUTE_SAMPLE: Duration = Duration::from_secs(10);
/// Minute samples between two of the hour.
const HOUR_EVERY: u64 = 60;
/// Minute samples between two of the day.
const DAY_EVERY: u64 = 360;

impl Stats {
    /// Samples all statistics in time; ends when the broker stops.
    pub(crate) async fn keep_sampling(
        &self,
        store: &Store,
        clock: &Clock,
        stopping: &CancellationToken,
    ) {
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        let mut second: u64 = 0;
        loop {
            tokio::select! {
                () = stopping.cancelled() => return,
                _ = ticks.tick() => {}
            }
            let now_ms = clock.now_ms();
            let appended = &store.log_store().counters().appended_messages;
            self.store.tick(now_ms, appended.load(Ordering::Relaxed));
            if second.is_multiple_of(MINUTE_SAMPLE.as_secs()) {
                let sample = second / MINUTE_SAMPLE.as_secs();
                self.sample(Period::Minute, now_ms);
                if sample.is_multiple_of(HOUR_EVERY) {
                    self.sample(Period::Hour, now_ms);
                }
                if sample.is_multiple_of(DAY_EVERY) {
                    self.sample(Period::Day, now_ms);
                }
            }
            second += 1;
        }
    }
}
