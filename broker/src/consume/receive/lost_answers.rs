//! Answers that have not reached their consumer. Their messages lose no attempt, and must not be renewed.
//!
//! The broker learns of one when the consumer repeats the id of its request, or when a proxy ends before it has passed the answer on.
//! It also withholds an ordered delivery that has not become durable.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::state::{Run, Step};

use super::ConsumerConnection;
use super::exchange::{ReceiveRequest, ReceivedBatch};
use super::queue_ref::QueueRef;
use super::settle::Handle;
use super::worker::GroupWorker;

/// How many requests with an id are remembered.
const MAX_IDS: usize = 1024;
/// A proxy closes the connection of a client that leaves an answer unread for two minutes. After this time the proxy itself hangs.
const PASSING_MS: i64 = 150_000;

/// A queue id and an offset.
type Place = (i32, i64);

pub(crate) struct Answer {
    pop_ms: i64,
    /// The end of the invisible time, unless the messages are renewed.
    due_ms: Option<i64>,
    places: Vec<Place>,
}

impl Answer {
    pub(super) fn to(request: &ReceiveRequest, batch: &ReceivedBatch) -> Self {
        Self {
            pop_ms: batch.pop_ms,
            due_ms: (!request.renews).then_some(batch.pop_ms + request.invisible_ms),
            places: batch.places.clone(),
        }
    }
}

struct AtProxy {
    answer: Answer,
    connection: Arc<dyn ConsumerConnection>,
    /// At the last look. The proxy's last word may still have been in the mailbox then.
    was_closed: bool,
}

/// The answers that may turn out to be lost.
#[derive(Default)]
pub(super) struct RecentAnswers {
    /// With the ids of their requests, the newest first.
    with_id: VecDeque<(String, Answer)>,
    /// By their time and their first message.
    at_proxies: BTreeMap<(i64, Place), AtProxy>,
}

impl RecentAnswers {
    pub(super) fn add(
        &mut self,
        request: &ReceiveRequest,
        connection: &Arc<dyn ConsumerConnection>,
        batch: &ReceivedBatch,
    ) {
        let answer = || Answer::to(request, batch);
        if let Some(id) = &request.attempt_id {
            self.with_id.truncate(MAX_IDS - 1);
            self.with_id.push_front((id.clone(), answer()));
        }
        if request.sdk_client.is_some()
            && let Some(first) = batch.places.first()
        {
            let at_proxy = AtProxy {
                answer: answer(),
                connection: connection.clone(),
                was_closed: false,
            };
            self.at_proxies.insert((batch.pop_ms, *first), at_proxy);
        }
    }

    pub(super) fn passed_on(&mut self, first: Handle) {
        self.at_proxies
            .remove(&(first.pop_ms, (first.queue_id, first.offset)));
    }

    pub(super) fn waits_for_proxy(&self) -> bool {
        !self.at_proxies.is_empty()
    }
}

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
