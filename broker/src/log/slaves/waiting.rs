//! Sends that wait until slaves have their messages, in the order of their deadlines.

use std::collections::VecDeque;

use tokio::time::Instant;

/// Called once: with `true` as soon as slaves have the message, with `false` when the time is over.
pub(crate) type Waiter = Box<dyn FnOnce(bool) + Send>;

struct Waiting {
    end: i64,
    deadline: Instant,
    waiter: Waiter,
}

#[derive(Default)]
pub(crate) struct WaitingSends(VecDeque<Waiting>);

/// Sends that have finished waiting. Notify them after releasing the lock.
#[must_use = "their clients wait for an answer"]
pub(crate) struct Over(VecDeque<Waiting>);

impl Over {
    pub(crate) fn tell(self, is_copied: bool) {
        let all = self.0.into_iter();
        all.for_each(|waiting| (waiting.waiter)(is_copied));
    }
}

impl WaitingSends {
    /// Adds a send whose messages end at `end`. Returns whether its deadline is the earliest.
    pub(crate) fn add(&mut self, end: i64, deadline: Instant, waiter: Waiter) -> bool {
        // At the end, unless the time limit has become shorter.
        let sooner = |waiting: &Waiting| waiting.deadline <= deadline;
        let place = self.0.iter().rposition(sooner);
        let place = place.map_or(0, |last| last + 1);
        let waiting = Waiting {
            end,
            deadline,
            waiter,
        };
        self.0.insert(place, waiting);
        place == 0
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn first_deadline(&self) -> Option<Instant> {
        self.0.front().map(|waiting| waiting.deadline)
    }

    /// Removes the sends whose messages end at or before `end`.
    pub(crate) fn copied(&mut self, end: i64) -> Over {
        if self.0.iter().all(|waiting| waiting.end > end) {
            return Over(VecDeque::new());
        }
        self.take(|waiting| waiting.end <= end)
    }

    /// Removes the sends whose deadline has passed.
    pub(crate) fn late(&mut self, now: Instant) -> Over {
        self.take(|waiting| waiting.deadline <= now)
    }

    /// Removes all sends.
    pub(crate) fn all(&mut self) -> Over {
        self.take(|_| true)
    }

    fn take(&mut self, is_over: impl Fn(&Waiting) -> bool) -> Over {
        let all = std::mem::take(&mut self.0);
        let (over, left) = all.into_iter().partition(is_over);
        self.0 = left;
        Over(over)
    }
}
