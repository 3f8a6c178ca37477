//! Looks through queues for the messages of one request: those that come `again`, and `fresh` ones.
//!
//! A search has one deadline for all its reads and its calls to filter servers. It then returns what it has, with the queue at which
//! the next search resumes. Within a queue, that search goes on at the cursor.

mod again;
mod fresh;

use std::sync::Arc;

use minimq_protocol::message::MessageView;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::consume::filters::NoVerdict;
use crate::selector::PullFilter;
use crate::state::Step;

use super::delivery::{Chosen, Delivery};
use super::due::TopicHash;
use super::exchange::ReceiveRequest;
use super::queue_ref::QueueRef;
use super::read::{MAX_BYTES, Read};
use super::worker_state::GroupWorker;

/// The limits and rules of a search.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    pub(super) deadline: Instant,
    pub(super) max_count: usize,
    /// How many more messages may be pending.
    pub(super) room: i64,
    pub(super) max_attempts: i64,
    pub(super) is_in_order: bool,
    pub(super) is_by_priority: bool,
}

/// The result of a search.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) delivery: Delivery,
    /// Another search may find more at once.
    pub(super) has_more: bool,
    /// If the deadline has ended the search: the index of the queue whose turn is next.
    pub(super) resume_at: Option<usize>,
    /// The lack of a filter server, or else the error of the first queue that has failed.
    pub(super) error: Option<NoVerdict>,
}

/// What becomes of a message that was read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Kept,
    /// By the group's deployed filter.
    Dropped,
    /// It is a retry of this other topic.
    Parked(TopicHash),
}

/// A search under way.
pub(super) struct Search<'w> {
    worker: &'w GroupWorker,
    request: &'w ReceiveRequest,
    terms: Terms,
    found: Findings,
    /// The size of the chosen messages.
    bytes: usize,
    begun: Instant,
    /// The first read ignores the deadline, so that an overloaded broker still makes progress.
    has_read: bool,
    /// Whether the present queue has brought a message, a step or an error.
    has_had_turn: bool,
    is_out_of_time: bool,
}

impl<'w> Search<'w> {
    pub(super) fn new(worker: &'w GroupWorker, request: &'w ReceiveRequest, terms: Terms) -> Self {
        let mut found = Findings::default();
        found.delivery.is_in_order = terms.is_in_order;
        Self {
            worker,
            request,
            terms,
            found,
            bytes: 0,
            begun: Instant::now(),
            has_read: false,
            has_had_turn: false,
            is_out_of_time: false,
        }
    }

    pub(super) async fn run(mut self, queues: &[QueueRef]) -> Result<Findings, Refusal> {
        for (index, &id) in queues.iter().enumerate() {
            // Lower priorities must not pass a queue whose search has only paused.
            if self.wanted() == 0 || self.terms.is_by_priority && self.found.has_more {
                break;
            }
            self.worker.correct_cursor(id)?;
            if let Err(outage) = self.visit(id).await {
                self.found.error = Some(outage);
                break;
            }
            if self.is_out_of_time {
                self.found.has_more = true;
                self.found.resume_at = Some(index + usize::from(self.has_had_turn));
                break;
            }
        }
        Ok(self.found)
    }

    /// Fails only for lack of a filter server. After any other error, other messages may still be found.
    async fn visit(&mut self, id: QueueRef) -> Result<(), NoVerdict> {
        self.has_had_turn = false;
        let is_due_first = fastrand::bool();
        for is_due in [is_due_first, !is_due_first] {
            let result = if is_due {
                self.find_due(id).await
            } else {
                self.find_fresh(id).await
            };
            match result {
                Err(error @ NoVerdict::Refused(_)) => {
                    self.has_had_turn = true;
                    self.found.error.get_or_insert(error);
                }
                other => other?,
            }
        }
        Ok(())
    }

    fn wanted(&self) -> usize {
        if self.bytes < MAX_BYTES {
            self.terms
                .max_count
                .saturating_sub(self.found.delivery.chosen.len())
        } else {
            0
        }
    }

    /// Adds a message to the answer. It has had so many `attempts` from this queue.
    fn choose(&mut self, queue: QueueRef, message: MessageView, attempts: u32, key: u32) {
        self.has_had_turn = true;
        self.bytes += message.size();
        let failures = attempts.max(message.reconsume_times().max(0) as u32);
        self.found.delivery.chosen.push(Chosen {
            queue,
            message,
            failures,
            key,
        });
    }

    fn plan(&mut self, id: QueueRef, step: Step) {
        self.has_had_turn = true;
        self.found.delivery.steps.push(id, step);
    }

    /// `None`: the time is over, or the messages are being loaded from the archive.
    fn read(
        &mut self,
        id: QueueRef,
        offset: i64,
        max_count: usize,
        filter: &PullFilter,
    ) -> Result<Option<Read>, Refusal> {
        let deadline = self.terms.deadline;
        self.is_out_of_time |= self.has_read && Instant::now() >= deadline;
        if self.is_out_of_time {
            return Ok(None);
        }
        self.has_read = true;
        let read = self.worker.read(id, offset, max_count, filter, deadline)?;
        self.found.has_more |= read.is_none();
        Ok(read)
    }

    /// Leaves the messages before the first one that the consumer may not get. Those of a further retry queue need no check, because
    /// the ones of other topics are parked.
    fn keep_consumable(
        &self,
        id: QueueRef,
        messages: &mut Vec<MessageView>,
    ) -> Result<(), Refusal> {
        let rights = &self.request.rights;
        if !id.is_retry() && rights.checks_each_message_of(&self.worker.topic) {
            messages.truncate(rights.consumable_prefix_len(messages)?);
        }
        Ok(())
    }

    /// The first messages, each with its verdict. At most `max_kept` of them are kept.
    async fn filtered(
        &mut self,
        id: QueueRef,
        messages: Vec<MessageView>,
        max_kept: usize,
    ) -> Result<Vec<(MessageView, Verdict)>, NoVerdict> {
        let worker = self.worker;
        let filters = &worker.receives.filters;
        let mut kept = vec![true; max_kept];
        if filters.applies_to_group(&worker.group) {
            let own = messages
                .iter()
                .filter(|message| worker.parking(id, message).is_none());
            let own = Arc::new(Vec::from_iter(own.cloned()));
            let call = filters.apply(&worker.group, &own, max_kept, self.terms.deadline);
            kept = worker.settle_during(call).await?;
            self.is_out_of_time |= kept.is_empty() && !own.is_empty();
        }
        Ok(self.with_verdicts(id, messages, kept))
    }

    /// `kept` says for the first messages of this worker's topic whether the group gets them.
    fn with_verdicts(
        &self,
        id: QueueRef,
        messages: Vec<MessageView>,
        kept: Vec<bool>,
    ) -> Vec<(MessageView, Verdict)> {
        let mut kept = kept.into_iter();
        let filtered = messages.into_iter().map_while(|message| {
            let verdict = match self.worker.parking(id, &message) {
                Some(topic) => Verdict::Parked(topic),
                None if kept.next()? => Verdict::Kept,
                None => Verdict::Dropped,
            };
            Some((message, verdict))
        });
        filtered.collect()
    }
}
