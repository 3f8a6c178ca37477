//! A master's queue of sends that wait until slaves have replicated their messages, ordered by deadline.

use std::collections::VecDeque;

use tokio::time::Instant;

/// Called with `true` as soon as slaves have the send's messages, or with `false` on timeout or failure.
pub(crate) type Waiter = Box<dyn FnOnce(bool) + Send>;

struct WaitingSend {
    end_offset: i64,
    deadline: Instant,
    waiter: Waiter,
}

#[derive(Default)]
pub(crate) struct WaitingSends(VecDeque<WaitingSend>);

/// Sends that have finished waiting. The caller should release its lock on `WaitingSends` before notifying them.
#[must_use = "their clients wait for an answer"]
pub(crate) struct FinishedSends(VecDeque<WaitingSend>);

impl FinishedSends {
    pub(crate) fn notify(self, is_replicated: bool) {
        let all = self.0.into_iter();
        all.for_each(|waiting| (waiting.waiter)(is_replicated));
    }
}

impl WaitingSends {
    pub(crate) fn add(&mut self, end_offset: i64, deadline: Instant, waiter: Waiter) {
        // The new send goes to the back, unless the configured timeout has become shorter.
        let expires_no_later = |waiting: &WaitingSend| waiting.deadline <= deadline;
        let index = self.0.iter().rposition(expires_no_later);
        let index = index.map_or(0, |last| last + 1);
        let waiting = WaitingSend {
            end_offset,
            deadline,
            waiter,
        };
        self.0.insert(index, waiting);
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn first_deadline(&self) -> Option<Instant> {
        self.0.front().map(|waiting| waiting.deadline)
    }

    pub(crate) fn take_replicated(&mut self, replicated_offset: i64) -> FinishedSends {
        let none_is_replicated = self
            .0
            .iter()
            .all(|waiting| waiting.end_offset > replicated_offset);
        if none_is_replicated {
            return FinishedSends(VecDeque::new());
        }
        self.take(|waiting| waiting.end_offset <= replicated_offset)
    }

    pub(crate) fn take_expired(&mut self, now: Instant) -> FinishedSends {
        self.take(|waiting| waiting.deadline <= now)
    }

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
