//! A master's queue of sends that wait until slaves have replicated their messages, ordered by deadline.

use std::collections::VecDeque;

use tokio::time::Instant;

/// Called once: with `true` as soon as slaves have the message, with `false` when the time is over.
pub(crate) type Waiter = Box<dyn FnOnce(bool) + Send>;

struct WaitingSend {
    end: i64,
    deadline: Instant,
    waiter: Waiter,
}

#[derive(Default)]
pub(crate) struct WaitingSends(VecDeque<WaitingSend>);

/// Sends that have finished waiting. Notify them after releasing the lock.
#[must_use = "their clients wait for an answer"]
pub(crate) struct FinishedSends(VecDeque<WaitingSend>);

impl FinishedSends {
    pub(crate) fn notify(self, is_replicated: bool) {
        let all = self.0.into_iter();
        all.for_each(|waiting| (waiting.waiter)(is_replicated));
    }
}

impl WaitingSends {
    /// Adds a send whose messages end at `end`. Returns whether its deadline is the earliest.
    pub(crate) fn add(&mut self, end: i64, deadline: Instant, waiter: Waiter) -> bool {
        // The new send goes to the back, unless the configured timeout has become shorter.
        let sooner = |waiting: &WaitingSend| waiting.deadline <= deadline;
        let index = self.0.iter().rposition(sooner);
        let index = index.map_or(0, |last| last + 1);
        let waiting = WaitingSend {
            end,
            deadline,
            waiter,
        };
        self.0.insert(index, waiting);
        index == 0
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn first_deadline(&self) -> Option<Instant> {
        self.0.front().map(|waiting| waiting.deadline)
    }

    /// Removes the sends whose messages end at or before `end`.
    pub(crate) fn take_replicated(&mut self, end: i64) -> FinishedSends {
        if self.0.iter().all(|waiting| waiting.end > end) {
            return FinishedSends(VecDeque::new());
        }
        self.take(|waiting| waiting.end <= end)
    }

    /// Removes the sends whose deadline has passed.
    pub(crate) fn take_expired(&mut self, now: Instant) -> FinishedSends {
        self.take(|waiting| waiting.deadline <= now)
    }

    /// Removes all sends.
    pub(crate) fn take_all(&mut self) -> FinishedSends {
        self.take(|_| true)
    }

    fn take(&mut self, is_finished: impl Fn(&WaitingSend) -> bool) -> FinishedSends {
        let all = std::mem::take(&mut self.0);
        let (finished, remaining) = all.into_iter().partition(is_finished);
        self.0 = remaining;
        FinishedSends(finished)
    }
}
