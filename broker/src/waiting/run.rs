//! The thread that delivers and moves waiting messages. It sleeps until the next one is due or one arrives.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::Refusal;

use super::queue::WaitQueue;
use super::{Waiting, Work};

/// Pause after a failure.
const RETRY_MS: i64 = 100;
/// Longest sleep, so that a change of the clock and a demand of the cleaner are noticed.
const LONGEST_MS: i64 = 1_000;
/// Timers that are due go first, because some may have been moved from the front of a level. After this time they take turns with
/// the levels, so that a burst of timers does not hold up retries.
const TIMERS_FIRST: Duration = Duration::from_secs(1);

impl Waiting {
    /// Delivers timed and delayed messages while this broker is master, until it stops. Runs on its own thread.
    pub(crate) fn deliver_delayed(&self) {
        let mut timers_busy_since = None;
        while !self.stopping.is_cancelled() {
            self.timers.wakes_at.store(i64::MAX, Ordering::SeqCst);
            let seen = self.delay.arrivals();
            let begun_ms = self.clock.now_ms();
            let next_ms = self.deliver_round(begun_ms, &mut timers_busy_since);
            let left = next_ms.saturating_sub(self.clock.now_ms()).min(LONGEST_MS);
            if left <= 0 {
                continue;
            }
            self.delay.round_finished(seen);
            self.timers.wakes_at.store(next_ms, Ordering::SeqCst);
            let is_over = || self.stopping.is_cancelled() || self.delay.arrivals() != seen;
            self.delay.wait(Duration::from_millis(left as u64), is_over);
        }
    }

    /// Does one batch of what is due, if this broker is master. Returns when the next round is due, ms since 1970.
    pub(crate) fn deliver_round(
        &self,
        now_ms: i64,
        timers_busy_since: &mut Option<Instant>,
    ) -> i64 {
        let latest_ms = now_ms + LONGEST_MS;
        // A delivery would pass for a new message of a topic that was deleted meanwhile.
        if !self.log.catch_up.serves() {
            return now_ms + RETRY_MS;
        }
        if self.log.journal.writer().is_ok() {
            return latest_ms.min(self.serve_queues(now_ms, timers_busy_since));
        }
        self.forget_timers();
        self.waits.troubles.lock().clear();
        latest_ms
    }

    /// Ends the waiting of the delivery thread.
    pub(crate) fn stop_delivery(&self) {
        self.delay.arrived();
    }

    /// Gives each queue one batch. Returns when there is more to do, ms since 1970.
    fn serve_queues(&self, now_ms: i64, timers_busy_since: &mut Option<Instant>) -> i64 {
        let next_ms = |served: &Result<Option<i64>, Refusal>| match served {
            Ok(next_ms) => next_ms.unwrap_or(i64::MAX),
            Err(_) => now_ms + RETRY_MS,
        };
        let timers = self.serve_timers(now_ms);
        self.waits.report(Work::Timers, timers.as_ref().err());
        let timers_ms = next_ms(&timers);
        *timers_busy_since =
            (timers_ms <= now_ms).then(|| timers_busy_since.unwrap_or_else(Instant::now));
        if timers_busy_since.is_some_and(|since| since.elapsed() < TIMERS_FIRST) {
            return timers_ms;
        }
        let levels: Vec<_> = WaitQueue::levels(&self.store)
            .map(|(level, queue)| self.serve_level(level, &queue, now_ms))
            .collect();
        let failure = levels.iter().find_map(|served| served.as_ref().err());
        self.waits.report(Work::Levels, failure);
        if self.do_halves_hold_back() {
            self.waits.halves_hold_back.notify_one();
        } else {
            self.waits.report(Work::MovingHalves, None);
        }
        levels.iter().map(next_ms).fold(timers_ms, i64::min)
    }

    /// Whether a half message that no round has passed is in a file that is to be deleted.
    fn do_halves_hold_back(&self) -> bool {
        let (Some(below), Some(queue)) = (self.moves_below(), WaitQueue::halves(&self.store))
        else {
            return false;
        };
        let offsets = queue.waiting(self.log.tables());
        !offsets.is_empty() && queue.place(offsets.start).ok().flatten() < Some(below)
    }
}
