//! The master's thread that delivers due timers and delayed messages, and moves those that block the deletion of a log
//! file. Each round handles one batch of each queue. The thread then sleeps until the next message is due or a new
//! one arrives.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::Refusal;

use super::queue::WaitQueue;
use super::{Waiting, Work};

const BACKOFF_MS: i64 = 100;
/// Limits the sleep, so that the thread notices a clock change, or that retention wants to delete a file.
const MAX_SLEEP_MS: i64 = 1_000;
/// How long a backlog of due timers has priority over the delay levels.
///
/// Timers go first, because a level's messages should be delivered in order, and its oldest ones become timers when
/// they are moved. But consumer retries use the levels, and a burst of timers must not hold them up. So after this
/// period, timers and levels alternate.
const TIMER_PRIORITY_PERIOD: Duration = Duration::from_secs(1);

impl Waiting {
    pub(crate) fn deliver_delayed(&self) {
        let mut timers_busy_since = None;
        while !self.stopping.is_cancelled() {
            // A new timer wakes this thread only if it is due before `wakes_at`. During a round, every new timer must
            // do so, because the round may miss it.
            self.timers.wakes_at.store(i64::MAX, Ordering::SeqCst);
            // Read the count of wake-up requests before the round, so that a request during the round ends the
            // following sleep at once.
            let seen_arrivals = self.delay.arrivals();
            let started_ms = self.clock.now_ms();
            let next_ms = self.deliver_round(started_ms, &mut timers_busy_since);
            let sleep_ms = next_ms
                .saturating_sub(self.clock.now_ms())
                .min(MAX_SLEEP_MS);
            if sleep_ms <= 0 {
                continue;
            }
            // Release the callers of `wait_for_next_round`.
            self.delay.round_finished(seen_arrivals);
            self.timers.wakes_at.store(next_ms, Ordering::SeqCst);
            let should_wake =
                || self.stopping.is_cancelled() || self.delay.arrivals() != seen_arrivals;
            self.delay
                .wait(Duration::from_millis(sleep_ms as u64), should_wake);
        }
    }

    /// Returns the Unix time in ms of the next round. `timers_busy_since` is when the current backlog of due timers
    /// began.
    pub(crate) fn deliver_round(
        &self,
        now_ms: i64,
        timers_busy_since: &mut Option<Instant>,
    ) -> i64 {
        let latest_wakeup_ms = now_ms + MAX_SLEEP_MS;
        // Deliver nothing until the broker has caught up with the catalog, because a topic may have been deleted
        // meanwhile. A message delivered to that topic would look newer than the deletion, and so would survive it.
        if !self.log.catch_up.serves() {
            return now_ms + BACKOFF_MS;
        }
        // Only a master can write to the journal.
        if self.log.journal.writer().is_ok() {
            return latest_wakeup_ms.min(self.process_queues(now_ms, timers_busy_since));
        }
        self.forget_timers();
        self.state.problems.lock().clear();
        latest_wakeup_ms
    }

    /// Wakes the thread, so that it notices that `stopping` is cancelled.
    pub(crate) fn stop_delivery(&self) {
        self.delay.arrived();
    }

    /// Processes one batch of each queue. Returns the Unix time in ms at which more work is due.
    fn process_queues(&self, now_ms: i64, timers_busy_since: &mut Option<Instant>) -> i64 {
        let next_round_ms = |outcome: &Result<Option<i64>, Refusal>| match outcome {
            Ok(next_ms) => next_ms.unwrap_or(i64::MAX),
            Err(_) => now_ms + BACKOFF_MS,
        };
        let timers_outcome = self.serve_timers(now_ms);
        self.state
            .record_outcome(Work::Timers, timers_outcome.as_ref().err());
        let next_timer_ms = next_round_ms(&timers_outcome);
        *timers_busy_since =
            (next_timer_ms <= now_ms).then(|| timers_busy_since.unwrap_or_else(Instant::now));
        if timers_busy_since.is_some_and(|since| since.elapsed() < TIMER_PRIORITY_PERIOD) {
            return next_timer_ms;
        }
        let level_outcomes: Vec<_> = WaitQueue::levels(&self.store)
            .map(|(level, queue)| self.serve_level(level, &queue, now_ms))
            .collect();
        let failure = level_outcomes
            .iter()
            .find_map(|served| served.as_ref().err());
        self.state.record_outcome(Work::DelayLevels, failure);
        // The transaction checker moves half messages. Wake it if any must move, or else clear its last failure.
        if self.half_messages_block_cleanup() {
            self.state.half_messages_block_cleanup.notify_one();
        } else {
            self.state.record_outcome(Work::MovingHalfMessages, None);
        }
        level_outcomes
            .iter()
            .map(next_round_ms)
            .fold(next_timer_ms, i64::min)
    }

    fn half_messages_block_cleanup(&self) -> bool {
        let (Some(delete_below), Some(queue)) =
            (self.moves_below(), WaitQueue::half_messages(&self.store))
        else {
            return false;
        };
        let offsets = queue.waiting_offsets(self.log.tables());
        if offsets.is_empty() {
            return false;
        }
        // `None` (the record is lost, or its entry is unreadable) compares below every `Some`.
        let oldest_log_offset = queue.log_offset(offsets.start).ok().flatten();
        oldest_log_offset < Some(delete_below)
    }
}
