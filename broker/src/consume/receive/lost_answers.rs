//! Answers that have not reached their consumer. Their messages lose no attempt, and must not be renewed.
//!
//! The broker learns of one when the consumer repeats the id of its request, or when a proxy ends before it has passed the answer on.
//! It also withholds an ordered delivery that has not become durable.

use super::recent_answers::{Answer, AtProxy, PASSING_MS, Place};
use crate::state::{Run, Step};

use super::queue_ref::QueueRef;
use super::worker_state::GroupWorker;

impl GroupWorker {
    /// A request is repeated, so its answer was lost. Its messages are due at once.
    pub(super) fn take_back_repeated(&mut self, attempt_id: &str) {
        let answers = &mut self.answers.with_id;
        let at = answers.iter().position(|(id, _)| id == attempt_id);
        if let Some((_, answer)) = at.and_then(|at| answers.remove(at)) {
            self.take_back_at_once(&answer);
        }
    }

    pub(super) fn take_back_at_once(&self, answer: &Answer) {
        self.take_back(answer, answer.pop_ms);
    }

    pub(super) fn take_back_from_lost_proxies(&mut self) {
        let now_ms = self.receives.clock.now_ms();
        let mut at_proxies = std::mem::take(&mut self.answers.at_proxies);
        at_proxies.retain(
            |_,
             AtProxy {
                 answer,
                 connection,
                 was_closed,
             }| {
                if *was_closed || now_ms - answer.pop_ms > PASSING_MS {
                    // The consumer may have the messages all the same, and then relies on their invisible time.
                    self.take_back(answer, answer.due_ms.unwrap_or(answer.pop_ms));
                    return false;
                }
                *was_closed = connection.is_closed();
                self.untouched(answer).next().is_some()
            },
        );
        self.answers.at_proxies = at_proxies;
    }

    /// The messages of an answer that were neither acknowledged, put off, given back nor handed out again.
    fn untouched(&self, answer: &Answer) -> impl Iterator<Item = (Place, Run)> {
        answer.places.iter().filter_map(move |&(id, offset)| {
            let run = self.queue(QueueRef::from_wire(id), |queue| queue.pending_at(offset))??;
            let is_hidden = run.holder != 0 || Some(run.due_ms) == answer.due_ms;
            (run.taken_ms == answer.pop_ms && is_hidden).then_some(((id, offset), run))
        })
    }

    fn take_back(&self, answer: &Answer, due_ms: i64) {
        self.plan_and_write(|steps| {
            for ((id, offset), run) in self.untouched(answer) {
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
