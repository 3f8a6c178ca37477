//! Requeues the messages of POP answers that have not reached their consumer. Such a delivery does not count as an
//! attempt, and its invisible time must not be renewed.
//!
//! The broker detects a lost answer when the consumer repeats its request's attempt id, or when a proxy disconnects or
//! hangs before it has forwarded the answer. The broker also withholds an ordered delivery that has not become durable.

use super::recent_answers::{Answer, FORWARD_TIMEOUT_MS, MessagePosition, ProxiedAnswer};
use crate::state::{PendingRun, Step};

use super::queue_ref::QueueRef;
use super::worker_state::GroupWorker;

impl GroupWorker {
    /// If an earlier request had this attempt id, its answer was lost: makes those messages due at once.
    pub(super) fn requeue_if_repeated(&mut self, attempt_id: &str) {
        let answers = &mut self.answers.by_attempt_id;
        let index = answers.iter().position(|(id, _)| id == attempt_id);
        if let Some((_, answer)) = index.and_then(|index| answers.remove(index)) {
            self.requeue_now(&answer);
        }
    }

    pub(super) fn requeue_now(&self, answer: &Answer) {
        self.requeue(answer, answer.pop_ms);
    }

    /// Requeues the answers whose proxy has hung, or was already disconnected at the previous check. The extra check
    /// lets a last report of forwarding arrive. Also forgets the answers whose messages are all settled.
    pub(super) fn requeue_from_lost_proxies(&mut self) {
        let now_ms = self.service.clock.now_ms();
        let mut at_proxies = std::mem::take(&mut self.answers.at_proxies);
        at_proxies.retain(
            |_,
             ProxiedAnswer {
                 answer,
                 connection,
                 was_closed,
             }| {
                if *was_closed || now_ms - answer.pop_ms > FORWARD_TIMEOUT_MS {
                    // The consumer may have received the messages after all, so respect their invisible time.
                    self.requeue(answer, answer.due_ms.unwrap_or(answer.pop_ms));
                    return false;
                }
                *was_closed = connection.is_closed();
                self.unsettled_messages(answer).next().is_some()
            },
        );
        self.answers.at_proxies = at_proxies;
    }

    /// The messages of an answer that have not been acknowledged, delayed, returned or redelivered since, each with its
    /// in-flight state.
    fn unsettled_messages(
        &self,
        answer: &Answer,
    ) -> impl Iterator<Item = (MessagePosition, PendingRun)> {
        answer.positions.iter().filter_map(move |&(id, offset)| {
            let run =
                self.with_queue(QueueRef::from_wire(id), |queue| queue.pending_at(offset))??;
            // The broker still renews the message for a consumer (holder 0 means none), or its original invisible time
            // is unchanged. `pop_ms` identifies the delivery.
            let is_still_invisible = run.holder != 0 || Some(run.due_ms) == answer.due_ms;
            (run.delivered_ms == answer.pop_ms && is_still_invisible).then_some(((id, offset), run))
        })
    }

    /// Makes an answer's unsettled messages due at `due_ms`, takes back their attempt, and ends their renewal.
    fn requeue(&self, answer: &Answer, due_ms: i64) {
        self.plan_and_write(|steps| {
            for ((id, offset), run) in self.unsettled_messages(answer) {
                let step = Step::Delay {
                    offsets: offset..offset + 1,
                    due_ms,
                    attempts: run.attempts.saturating_sub(1),
                    holder: 0,
                };
                steps.push(QueueRef::from_wire(id), step);
            }
        });
    }
}
