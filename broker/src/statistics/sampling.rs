//! The background task that samples the counters.

use std::sync::atomic::Ordering;
use std::time::Duration;

use minimq_common::clock::Clock;
use minimq_store::Store;
use tokio_util::sync::CancellationToken;

use super::{Period, Stats};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The last-hour statistics take every 60th sample: one in 10 minutes.
const HOUR_STRIDE: u64 = 60;
/// The last-day statistics take every 360th sample: one in an hour.
const DAY_STRIDE: u64 = 360;

impl Stats {
    pub(crate) async fn keep_sampling(
        &self,
        store: &Store,
        clock: &Clock,
        stopping: &CancellationToken,
    ) {
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        let mut elapsed_seconds: u64 = 0;
        loop {
            tokio::select! {
                () = stopping.cancelled() => return,
                _ = ticks.tick() => {}
            }
            let now_ms = clock.now_ms();
            let appended = &store.log_store().counters().appended_messages;
            self.store.tick(now_ms, appended.load(Ordering::Relaxed));
            if elapsed_seconds.is_multiple_of(SAMPLE_INTERVAL.as_secs()) {
                let sample_index = elapsed_seconds / SAMPLE_INTERVAL.as_secs();
                self.sample(Period::Minute, now_ms);
                if sample_index.is_multiple_of(HOUR_STRIDE) {
                    self.sample(Period::Hour, now_ms);
                }
                if sample_index.is_multiple_of(DAY_STRIDE) {
                    self.sample(Period::Day, now_ms);
                }
            }
            elapsed_seconds += 1;
        }
    }
}
