//! Measures the fsyncs of the commit log, so that the broker can detect a slow or hung disk.
//!
//! The *wait* estimates how long syncs hold up a send that arrives at a random moment. It is the sum of the syncs'
//! squared durations, divided by the length of the period: a longer sync both delays more sends and delays each longer.
//! The *recurring wait* leaves out isolated slow syncs.
//!
//! Reading the results never waits for the disk. All times are monotonic, and come from the caller.

use std::collections::VecDeque;
use std::time::Duration;

use minimq_protocol::replication::member_health::SyncTimes;
use parking_lot::Mutex;

/// A sync is expected to take this long per byte, as on a disk that writes 10 MB/s. After that it is overdue.
const NANOS_PER_BYTE: u64 = 100;
/// Syncs that start within this time are aggregated in one bucket, since there may be thousands a second.
const BUCKET_WIDTH: Duration = Duration::from_millis(250);
/// The reported [`SyncTimes`] cover at least this long and at least `MIN_SYNCS` syncs, so that one short stall does not
/// dominate them.
const MIN_WINDOW: Duration = Duration::from_secs(3);
const MIN_SYNCS: u32 = 3;
/// Older syncs are ignored, because the disk may have changed since.
const MAX_AGE: Duration = Duration::from_secs(30);
/// The recurring wait leaves out this many of the worst buckets, as outliers.
const ACCIDENTAL_STALLS: usize = 2;
/// The recurring wait is capped at the longest sync in this window, which ends with the newest sync. So the wait falls
/// as soon as the disk recovers.
const LATEST_SYNCS_WINDOW: Duration = Duration::from_secs(1);
/// A sync that was overdue for this long has stalled, whatever its size.
const STALL: Duration = Duration::from_secs(1);

/// The running and the recent syncs of one store.
#[derive(Debug, Default)]
pub struct SyncMonitor(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// When each running sync should have ended.
    running_deadlines: Vec<Duration>,
    /// The oldest first.
    buckets: VecDeque<Bucket>,
}

#[derive(Debug)]
struct Bucket {
    start: Duration,
    end: Duration,
    syncs: u32,
    total: Duration,
    min: Duration,
    max: Duration,
    /// The sum of the squares of the durations, s².
    squares: f64,
    has_stalled: bool,
}

impl Bucket {
    fn starting_at(start: Duration) -> Self {
        Self {
            start,
            end: start,
            syncs: 0,
            total: Duration::ZERO,
            min: Duration::MAX,
            max: Duration::ZERO,
            squares: 0.0,
            has_stalled: false,
        }
    }
}

/// A token for a sync in flight. The sync counts as running until the token is passed to [`SyncMonitor::finish`].
#[derive(Debug)]
#[must_use]
pub struct RunningSync {
    /// When the sync started.
    pub start: Duration,
    due: Duration,
}

impl SyncMonitor {
    /// Records the start of a sync of `bytes` bytes.
    pub fn start(&self, now: Duration, bytes: u64) -> RunningSync {
        let due = now + Duration::from_nanos(bytes.saturating_mul(NANOS_PER_BYTE));
        self.0.lock().running_deadlines.push(due);
        RunningSync { start: now, due }
    }

    /// Records that a sync has ended, and that it took `duration`.
    pub fn finish(&self, sync: RunningSync, duration: Duration) {
        let (start, now) = (sync.start, sync.start + duration);
        let has_stalled = now >= sync.due + STALL;
        self.finish_untimed(sync);
        let buckets = &mut self.0.lock().buckets;
        let mut bucket = buckets
            .pop_back_if(|last| start < last.start + BUCKET_WIDTH)
            .unwrap_or_else(|| {
                buckets.retain(|bucket| bucket.end + MAX_AGE >= now);
                Bucket::starting_at(start)
            });
        bucket.end = now;
        bucket.syncs += 1;
        bucket.total += duration;
        bucket.min = bucket.min.min(duration);
        bucket.max = bucket.max.max(duration);
        bucket.squares += duration.as_secs_f64().powi(2);
        bucket.has_stalled |= has_stalled;
        buckets.push_back(bucket);
    }

    /// Ends a sync without recording its duration. This is for disk work other than log syncs: it can reveal a hung
    /// disk, but its duration would distort the sync times.
    pub(crate) fn finish_untimed(&self, sync: RunningSync) {
        let running = &mut self.0.lock().running_deadlines;
        if let Some(index) = running.iter().position(|due| *due == sync.due) {
            running.swap_remove(index);
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.0.lock().running_deadlines.is_empty()
    }

    /// How far the most overdue running sync is past its deadline.
    pub fn stall(&self, now: Duration) -> Duration {
        let earliest_due = self.0.lock().running_deadlines.iter().copied().min();
        earliest_due.map_or(Duration::ZERO, |due| now.saturating_sub(due))
    }

    /// The typical duration of the recent syncs (the median of the buckets' means), the minimum, and the waits. `None`
    /// if there were too few syncs.
    pub fn times(&self, now: Duration) -> Option<SyncTimes> {
        let buckets = &self.0.lock().buckets;
        let end = buckets.back()?.end;
        let (mut syncs, mut min, mut means) = (0, Duration::MAX, Vec::new());
        let newest_first = buckets.iter().rev();
        let recent = Vec::from_iter(newest_first.take_while(|bucket| bucket.end + MAX_AGE >= now));
        for bucket in &recent {
            syncs += bucket.syncs;
            min = min.min(bucket.min);
            means.push(bucket.total / bucket.syncs);
            if syncs >= MIN_SYNCS && bucket.start + MIN_WINDOW <= end {
                // Each bucket has the same weight. Otherwise a moment of quick syncs would outweigh seconds of slow
                // ones.
                means.sort();
                return Some(with_waits(
                    SyncTimes::new(means[means.len() / 2], min),
                    &recent,
                ));
            }
        }
        None
    }

    /// The median duration of the latest syncs, however few or old they are. This is too unreliable for deciding
    /// whether the disk is slow.
    pub fn latest_time(&self) -> Option<Duration> {
        let buckets = &self.0.lock().buckets;
        let end = buckets.back()?.end;
        let latest = buckets
            .iter()
            .filter(|bucket| bucket.end + MIN_WINDOW >= end);
        let mut means = Vec::from_iter(latest.map(|bucket| bucket.total / bucket.syncs));
        means.sort();
        means.get(means.len() / 2).copied()
    }

    /// Discards the times of the finished syncs. Keeps the buckets in which a sync has stalled, so that repeated stalls
    /// still show in the recurring wait.
    pub fn reset_times(&self) {
        let buckets = &mut self.0.lock().buckets;
        buckets.retain(|bucket| bucket.has_stalled);
        // The discarded syncs between the stalls may have been quick, so the minimum is unknown.
        for bucket in buckets {
            bucket.min = Duration::ZERO;
        }
    }
}

/// `recent` has the newest bucket first, and covers at least `MIN_WINDOW`.
fn with_waits(times: SyncTimes, recent: &[&Bucket]) -> SyncTimes {
    let (start, end) = (recent[recent.len() - 1].start, recent[0].end);
    let mut squares = Vec::from_iter(recent.iter().map(|bucket| bucket.squares));
    squares.sort_by(|first, second| second.total_cmp(first));
    let wait_without_worst = |count, window: Duration| {
        Duration::from_secs_f64(squares.iter().skip(count).sum::<f64>() / window.as_secs_f64())
    };
    let latest = recent
        .iter()
        .take_while(|bucket| bucket.end + LATEST_SYNCS_WINDOW >= end);
    let longest_latest = latest.map(|bucket| bucket.max).max().unwrap_or_default();
    times.with_waits(
        wait_without_worst(0, (end - start).max(MIN_WINDOW)),
        wait_without_worst(ACCIDENTAL_STALLS, MAX_AGE).min(longest_latest),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Records back-to-back syncs that take `each_ms` each.
    fn run(monitor: &SyncMonitor, during_ms: std::ops::Range<u32>, each_ms: u32) {
        for start in during_ms.step_by(each_ms as usize) {
            monitor.finish(monitor.start(start * MS, 0), each_ms * MS);
        }
    }

    fn min_and_median_ms(monitor: &SyncMonitor, now_ms: u32) -> Option<(i64, i64)> {
        let times = monitor.times(now_ms * MS)?;
        Some((times.min_us / 1000, times.median_us / 1000))
    }

    #[test]
    fn the_minimum_rises_only_after_3_s_of_slow_syncs_and_the_median_sooner() {
        let monitor = SyncMonitor::default();
        run(&monitor, 0..2_000, 1);
        assert_eq!(min_and_median_ms(&monitor, 2_000), None);
        run(&monitor, 2_000..4_000, 100);
        assert_eq!(min_and_median_ms(&monitor, 4_000), Some((1, 100)));
        run(&monitor, 4_000..5_300, 100);
        assert_eq!(min_and_median_ms(&monitor, 5_300), Some((100, 100)));
        assert_eq!(min_and_median_ms(&monitor, 40_000), None, "too old");
    }

    #[test]
    fn one_long_sync_does_not_raise_the_minimum() {
        let monitor = SyncMonitor::default();
        run(&monitor, 0..1_000, 1);
        run(&monitor, 1_000..6_000, 5_000);
        let (min_ms, _) = min_and_median_ms(&monitor, 6_000).unwrap();
        assert_eq!(min_ms, 1);
    }

    #[test]
    fn the_third_stall_recurs_also_after_a_reset_and_until_the_disk_is_quick_again() {
        let monitor = SyncMonitor::default();
        let recurring_ms = |now_ms| monitor.times(now_ms * MS).unwrap().recurring_wait_us / 1000;
        // The two worst stalls are left out. The third adds (3 s)² / 30 s = 300 ms.
        for (start, expected_ms) in [(0, 0), (7_000, 0), (14_000, 300)] {
            monitor.reset_times();
            run(&monitor, start..start + 4_000, 1);
            run(&monitor, start + 4_000..start + 7_000, 3_000);
            assert_eq!(recurring_ms(start + 7_000), expected_ms);
        }
        run(&monitor, 21_000..22_500, 1);
        assert_eq!(recurring_ms(22_500), 1);
    }

    #[test]
    fn a_large_sync_has_more_time_before_it_stalls() {
        let monitor = SyncMonitor::default();
        // A sync of 100 MB is due after 10 s.
        let large = monitor.start(Duration::ZERO, 100_000_000);
        assert_eq!(monitor.stall(9_000 * MS), Duration::ZERO);
        let small = monitor.start(9_000 * MS, 0);
        assert_eq!(monitor.stall(12_000 * MS), 3_000 * MS);
        monitor.finish_untimed(small);
        assert_eq!(monitor.stall(12_000 * MS), 2_000 * MS);
        monitor.finish(large, 12_000 * MS);
        assert_eq!(monitor.stall(13_000 * MS), Duration::ZERO);
    }
}
