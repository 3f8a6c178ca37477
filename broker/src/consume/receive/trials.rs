//! Finds the message that kills or hangs its consumers, so that it alone becomes a dead letter.
//!
//! If a delivery ends without a word from the consumer, any of that consumer's messages may be the cause. So such a
//! message becomes a dead letter only after it has failed alone. A *trial* is a delivery that is made for this purpose.
//! Its answer has no other message, and the rest depends on the consumer:
//!
//! - The client crate may also have messages of other topics and brokers. It announces when it begins the trial.
//! - Any other push consumer gets a trial when it holds no message, and gets nothing else during the trial.
//! - Any other consumer is taken to finish one answer before it asks for the next.

use crate::state::{Blame, PendingRun};

use super::connection::Consumer;
use super::exchange::{ReceiveRequest, ReceivedBatch};
use super::queue_ref::QueueRef;
use super::worker_state::{ExclusiveTrial, GroupWorker};

/// Trials slow a consumer down, and a single crash is usually no message's fault. So a message gets trials only after
/// this many attempts, or for its last one.
const ATTEMPTS_BEFORE_TRIALS: i64 = 2;
/// How long a push consumer is denied other messages before a trial, and again during it. One of its handlers may hang.
const MAX_EXCLUSIVE_MS: i64 = 300_000;

/// What happens to the messages of a due run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Redelivery,
    Trial,
    DeadLetter,
}

impl Fate {
    pub(super) fn of(run: PendingRun, max_attempts: i64) -> Self {
        let attempts = i64::from(run.attempts);
        let is_exhausted = attempts >= max_attempts.max(1);
        let is_retried = run.delivered_ms == 0;
        let is_reported = is_retried || run.blame == Blame::Reported;
        let is_suspect = run.blame != Blame::GivenBack
            && attempts >= (max_attempts - 1).clamp(1, ATTEMPTS_BEFORE_TRIALS);
        if is_exhausted && (is_reported || run.blame == Blame::Sole) {
            Self::DeadLetter
        } else if !is_reported && (is_exhausted || is_suspect) {
            Self::Trial
        } else {
            Self::Redelivery
        }
    }
}

impl GroupWorker {
    /// Whether the consumer may ask for more messages while it works on earlier ones.
    pub(super) fn works_concurrently(&self, request: &ReceiveRequest) -> bool {
        request.auto_renew || request.announces_trials || self.service.clients.pushes(&self.group)
    }

    /// Whether the consumer must finish its other messages before it gets the trial that became due at `due_ms`.
    pub(super) fn must_finish_before_trial(&self, request: &ReceiveRequest, due_ms: i64) -> bool {
        if !request.auto_renew
            || request.announces_trials
            || self.service.clock.now_ms() - due_ms > MAX_EXCLUSIVE_MS
        {
            return false;
        }
        let holder_id = Consumer::of(request).holder_id();
        let mut holds_messages = false;
        self.for_each_queue(|_, queue| {
            holds_messages = holds_messages || queue.runs().any(|(_, run)| run.holder == holder_id);
        });
        holds_messages
    }

    /// Withholds other messages from the consumer that gets this trial, if it would work on them at the same time.
    pub(super) fn record_trial(&mut self, request: &ReceiveRequest, batch: &ReceivedBatch) {
        if request.announces_trials || !self.works_concurrently(request) {
            return;
        }
        let (queue_id, offset) = batch.positions[0];
        let trial = ExclusiveTrial {
            holder_id: Consumer::of(request).holder_id(),
            queue: QueueRef::from_wire(queue_id),
            offset,
            delivered_ms: batch.pop_ms,
        };
        self.trials.push(trial);
    }

    pub(super) fn forget_ended_trials(&mut self) {
        let mut trials = std::mem::take(&mut self.trials);
        trials.retain(|trial| self.is_running(trial));
        self.trials = trials;
    }

    fn is_running(&self, trial: &ExclusiveTrial) -> bool {
        let now_ms = self.service.clock.now_ms();
        let run = self.with_queue(trial.queue, |queue| queue.pending_at(trial.offset));
        run.flatten().is_some_and(|run| {
            run.delivered_ms == trial.delivered_ms
                && run.blame == Blame::Sole
                && (run.holder == trial.holder_id || now_ms <= run.due_ms)
                && now_ms - trial.delivered_ms <= MAX_EXCLUSIVE_MS
        })
    }

    pub(super) fn is_busy_with_trial(&self, request: &ReceiveRequest) -> bool {
        self.trials
            .iter()
            .any(|trial| trial.holder_id == Consumer::of(request).holder_id())
    }
}
