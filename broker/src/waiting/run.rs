//! The master's thread that delivers timed messages ("timers") and messages with a delay level when they are due, and
//! moves them out of commit log files that are to be deleted. It sleeps until the next message is due or a new one
//! arrives.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::Refusal;

use super::queue::WaitQueue;
use super::{Waiting, Work};

/// Backoff after a failure.
const BACKOFF_MS: i64 = 100;
/// Maximum sleep, so that the thread notices a clock change, or that the log cleaner wants to delete a file.
const MAX_SLEEP_MS: i64 = 1_000;
/// Due timers go before the delay levels for this long, because some may have been moved from the front of a level's
/// queue. After that both alternate, so that a burst of timers does not hold up retries.
const TIMER_PRIORITY_PERIOD: Duration = Duration::from_secs(1);

impl Waiting {
    /// Delivers timed and delayed messages while this broker is master, until it stops. Runs on its own thread.
    pub(crate) fn deliver_delayed(&self) {
        let mut timers_busy_since = None;
        while !self.stopping.is_cancelled() {
            // A new timer signals an arrival only if it is due before `wakes_at`. During a round, every new timer must
            // do so.
            self.timers.wakes_at.store(i64::MAX, Ordering::SeqCst);
            let seen_arrivals = self.delay.arrivals();
            let started_ms = self.clock.now_ms();
            let next_ms = self.deliver_round(started_ms, &mut timers_busy_since);
            let sleep_ms = next_ms
                .saturating_sub(self.clock.now_ms())
                .min(MAX_SLEEP_MS);
            if sleep_ms <= 0 {
                continue;
            }
            self.delay.round_finished(seen_arrivals);
            self.timers.wakes_at.store(next_ms, Ordering::SeqCst);
            let should_wake =
                || self.stopping.is_cancelled() || self.delay.arrivals() != seen_arrivals;
            self.delay
                .wait(Duration::from_millis(sleep_ms as u64), should_wake);
        }
    }

    /// Processes one batch of due messages, if this broker is master. Returns the Unix time in ms of the next round.
    pub(crate) fn deliver_round(
        &self,
        now_ms: i64,
        timers_busy_since: &mut Option<Instant>,
    ) -> i64 {
        let latest_ms = now_ms + MAX_SLEEP_MS;
        // Wait while the broker catches up with the cluster's catalog. If a topic was deleted meanwhile, a delivery
        // would look like a new message of it.
        if !self.log.catch_up.serves() {
            return now_ms + BACKOFF_MS;
        }
        // Only a master can write to the journal, the broker's metadata log.
        if self.log.journal.writer().is_ok() {
            return latest_ms.min(self.serve_queues(now_ms, timers_busy_since));
        }
        self.forget_timers();
        self.state.problems.lock().clear();
        latest_ms
    }

    /// Wakes the delivery thread, so that it notices the shutdown.
    pub(crate) fn stop_delivery(&self) {
        self.delay.arrived();
    }

    /// Processes one batch of each queue. Returns the Unix time in ms at which more work is due.
    fn serve_queues(&self, now_ms: i64, timers_busy_since: &mut Option<Instant>) -> i64 {
        let next_ms = |served: &Result<Option<i64>, Refusal>| match served {
            Ok(next_ms) => next_ms.unwrap_or(i64::MAX),
            Err(_) => now_ms + BACKOFF_MS,
        };
        let timers = self.serve_timers(now_ms);
        self.state.report(Work::Timers, timers.as_ref().err());
        let timers_ms = next_ms(&timers);
        *timers_busy_since =
            (timers_ms <= now_ms).then(|| timers_busy_since.unwrap_or_else(Instant::now));
        if timers_busy_since.is_some_and(|since| since.elapsed() < TIMER_PRIORITY_PERIOD) {
            return timers_ms;
        }
        let levels: Vec<_> = WaitQueue::levels(&self.store)
            .map(|(level, queue)| self.serve_level(level, &queue, now_ms))
            .collect();
        let failure = levels.iter().find_map(|served| served.as_ref().err());
        self.state.report(Work::Levels, failure);
        // The transaction checker moves the half messages of open transactions, so wake it.
        if self.half_messages_block_cleanup() {
            self.state.half_messages_block_cleanup.notify_one();
        } else {
            self.state.report(Work::MovingHalfMessages, None);
        }
        levels.iter().map(next_ms).fold(timers_ms, i64::min)
    }

    /// Whether a half message that the transaction checker has not passed yet is in a log file that is to be deleted.
    fn half_messages_block_cleanup(&self) -> bool {
        let (Some(below), Some(queue)) =
            (self.moves_below(), WaitQueue::half_messages(&self.store))
        else {
            return false;
        };
        let offsets = queue.waiting_offsets(self.log.tables());
        !offsets.is_empty() && queue.log_offset(offsets.start).ok().flatten() < Some(below)
    }
}
