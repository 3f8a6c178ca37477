//! Requeues the messages of answers that have not reached their consumer. The broker stops renewing the messages'
//! invisible time, and the lost delivery does not count as an attempt.
//!
//! An answer counts as lost if:
//!
//! - the consumer repeats its request, which the broker recognises by the request's `attempt_id`;
//! - a proxy disconnects or hangs before it reports that it has forwarded the answer; or
//! - the broker withholds an answer with ordered messages, because it could not record their delivery durably.

use super::connection::NO_HOLDER;
use super::recent_answers::{Answer, FORWARD_TIMEOUT_MS, MessagePosition, ProxiedAnswer};
use crate::state::{PendingRun, Step};

use super::queue_ref::QueueRef;
use super::worker_state::GroupWorker;

impl GroupWorker {
    pub(super) fn requeue_if_repeated(&mut self, attempt_id: &str) {
        let answers = &mut self.answers.by_attempt_id;
        let index = answers
            .iter()
            .position(|(known_id, _)| known_id == attempt_id);
        if let Some((_, answer)) = index.and_then(|index| answers.remove(index)) {
            self.requeue_now(&answer);
        }
    }

    pub(super) fn requeue_now(&self, answer: &Answer) {
        self.requeue(answer, answer.pop_ms);
    }

    /// A periodic check, which also forgets the answers whose messages are all settled.
    ///
    /// A proxy may report that it has forwarded an answer, and disconnect while that report is still in the worker's
    /// mailbox. So an answer is requeued only at the second check that finds the connection closed.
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

    /// The messages of an answer that have not been settled, requeued or redelivered since.
    fn unsettled_messages(
        &self,
        answer: &Answer,
    ) -> impl Iterator<Item = (MessagePosition, PendingRun)> {
        answer
            .positions
            .iter()
            .filter_map(move |&(queue_id, offset)| {
                let state = self.with_queue(QueueRef::from_wire(queue_id), |queue| {
                    queue.pending_at(offset)
                })??;
                // A requeued message has no holder and a new due time. The due time alone is not enough, because
                // renewals change it too. A redelivered message has a new `delivered_ms`.
                let is_still_invisible =
                    state.holder != NO_HOLDER || Some(state.due_ms) == answer.due_ms;
                (state.delivered_ms == answer.pop_ms && is_still_invisible)
                    .then_some(((queue_id, offset), state))
            })
    }

    fn requeue(&self, answer: &Answer, due_ms: i64) {
        self.plan_and_write(|steps| {
            for ((queue_id, offset), state) in self.unsettled_messages(answer) {
                let step = Step::Delay {
                    offsets: offset..offset + 1,
                    due_ms,
                    attempts: state.attempts.saturating_sub(1),
                    holder: NO_HOLDER,
                };
                steps.push(QueueRef::from_wire(queue_id), step);
            }
        });
    }
}
