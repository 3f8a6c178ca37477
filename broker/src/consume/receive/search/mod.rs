//! Finds the messages for one receive request: due ones (`redelivery`) and new ones (`fresh`). A search only plans
//! steps, which the caller then writes.
//!
//! A search has one deadline for all its reads and calls to filter servers. At the deadline it returns what it has, and
//! the queue at which the next search resumes.

mod fresh;
mod redelivery;

use std::sync::Arc;

use minimq_protocol::message::MessageView;
use tokio::time::Instant;

use crate::base::Refusal;
use crate::clients::Contest;
use crate::consume::filters::NoVerdict;
use crate::selector::PullFilter;
use crate::state::{Blame, Step};

use super::delivery::{Delivery, SelectedMessage};
use super::due::TopicHash;
use super::exchange::ReceiveRequest;
use super::queue_ref::QueueRef;
use super::read::{MAX_ANSWER_BYTES, QueueRead};
use super::worker_state::GroupWorker;

#[derive(Clone, Copy)]
pub(super) struct SearchLimits {
    pub(super) deadline: Instant,
    pub(super) max_count: usize,
    /// How many more messages may become pending under the in-flight limits.
    pub(super) pending_capacity: i64,
    pub(super) max_attempts: i64,
    pub(super) is_in_order: bool,
    pub(super) is_by_priority: bool,
}

#[derive(Default)]
pub(super) struct SearchOutcome {
    pub(super) delivery: Delivery,
    /// Another search may find more at once.
    pub(super) has_more: bool,
    /// A trial is due, and the consumer must first finish its other messages.
    pub(super) is_consumer_busy: bool,
    /// If the deadline has ended the search: the index of the queue to search next.
    pub(super) resume_at: Option<usize>,
    /// Why some messages could not be examined. `NoServer`: no filter server answered, which ends the search.
    /// `Refused`: the error of the first queue that could not be read or filtered.
    pub(super) error: Option<NoVerdict>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Kept,
    /// The group's deployed filter rejects the message.
    Dropped,
    /// The message is a retry of this other topic, and is reserved for that topic's worker.
    Parked(TopicHash),
}

pub(super) struct Search<'w> {
    worker: &'w GroupWorker,
    request: &'w ReceiveRequest,
    limits: SearchLimits,
    /// Set if the request's filter may drop messages that other members want.
    contest: Option<Contest>,
    outcome: SearchOutcome,
    selected_bytes: usize,
    started: Instant,
    /// Whether the search has made a read. The first read ignores the deadline, so that an overloaded broker still
    /// makes progress.
    has_read: bool,
    /// Whether the current queue has yielded a message, a step or an error.
    made_progress: bool,
    is_out_of_time: bool,
}

impl<'w> Search<'w> {
    pub(super) fn new(
        worker: &'w GroupWorker,
        request: &'w ReceiveRequest,
        limits: SearchLimits,
    ) -> Self {
        let mut outcome = SearchOutcome::default();
        outcome.delivery.is_in_order = limits.is_in_order;
        let service = &worker.service;
        let contest = service.clients.contest_of_receive(
            (&worker.group, &worker.topic),
            &request.reader,
            service.clock.now_ms(),
        );
        Self {
            worker,
            request,
            limits,
            contest,
            outcome,
            selected_bytes: 0,
            started: Instant::now(),
            has_read: false,
            made_progress: false,
            is_out_of_time: false,
        }
    }

    pub(super) async fn run(mut self, queues: &[QueueRef]) -> Result<SearchOutcome, Refusal> {
        for (index, &queue_ref) in queues.iter().enumerate() {
            // If an earlier queue has messages left, lower priorities must not overtake them.
            if self.remaining_count() == 0 || self.limits.is_by_priority && self.outcome.has_more {
                break;
            }
            self.worker.reset_cursor_if_beyond_end(queue_ref)?;
            if let Err(outage) = self.search_queue(queue_ref).await {
                self.outcome.error = Some(outage);
                break;
            }
            if self.is_out_of_time {
                self.outcome.has_more = true;
                // Resume at the next queue, unless the deadline came before this one yielded anything.
                self.outcome.resume_at = Some(index + usize::from(self.made_progress));
                break;
            }
        }
        self.outcome.delivery.blame = self.blame();
        Ok(self.outcome)
    }

    fn blame(&self) -> Blame {
        let delivery = &self.outcome.delivery;
        match &delivery.selected[..] {
            _ if delivery.is_trial && self.request.announces_trials => Blame::TrialPending,
            _ if delivery.is_trial => Blame::Sole,
            // A last attempt that happens to be alone needs no trial after it.
            [only]
                if i64::from(only.failures) + 1 >= self.limits.max_attempts
                    && !self.worker.works_concurrently(self.request) =>
            {
                Blame::Sole
            }
            _ => Blame::Shared,
        }
    }

    /// Fails only if no filter server answers. Other errors are recorded, because other messages may still be found.
    async fn search_queue(&mut self, queue_ref: QueueRef) -> Result<(), NoVerdict> {
        self.made_progress = false;
        // Choose the order at random, so that neither redeliveries nor new messages starve. A trial needs an answer of
        // its own, so it must come first.
        let redeliveries_first = fastrand::bool() || self.has_due_trial(queue_ref);
        for is_redelivery in [redeliveries_first, !redeliveries_first] {
            let result = if is_redelivery {
                self.process_due_runs(queue_ref).await
            } else {
                self.find_fresh(queue_ref).await
            };
            match result {
                Err(error @ NoVerdict::Refused(_)) => {
                    self.made_progress = true;
                    self.outcome.error.get_or_insert(error);
                }
                other => other?,
            }
        }
        Ok(())
    }

    /// How many more messages fit into the answer.
    fn remaining_count(&self) -> usize {
        let is_reserved_for_trial = self.outcome.delivery.is_trial || self.outcome.is_consumer_busy;
        if self.selected_bytes < MAX_ANSWER_BYTES && !is_reserved_for_trial {
            self.limits
                .max_count
                .saturating_sub(self.outcome.delivery.selected.len())
        } else {
            0
        }
    }

    /// `attempts` is the number of the message's earlier deliveries from this queue. `group_hash` is the hash of its
    /// message group for ordered delivery, or else 0.
    fn select(&mut self, queue: QueueRef, message: MessageView, attempts: u32, group_hash: u32) {
        self.made_progress = true;
        self.selected_bytes += message.size();
        let failures = attempts.max(message.attempts_used().max(0) as u32);
        self.outcome.delivery.selected.push(SelectedMessage {
            queue,
            message,
            failures,
            group_hash,
        });
    }

    fn plan_step(&mut self, queue_ref: QueueRef, step: Step) {
        self.made_progress = true;
        self.outcome.delivery.steps.push(queue_ref, step);
    }

    /// Returns `None` if the deadline has passed, or the messages are being loaded from the archive.
    fn read(
        &mut self,
        queue_ref: QueueRef,
        offset: i64,
        max_count: usize,
        filter: &PullFilter,
    ) -> Result<Option<QueueRead>, Refusal> {
        let deadline = self.limits.deadline;
        self.is_out_of_time |= self.has_read && Instant::now() >= deadline;
        if self.is_out_of_time {
            return Ok(None);
        }
        self.has_read = true;
        // A read without a filter drops nothing.
        let contest = self
            .contest
            .as_ref()
            .filter(|_| !matches!(filter, PullFilter::All));
        let read = self
            .worker
            .read(queue_ref, offset, max_count, (filter, contest), deadline)?;
        self.outcome.has_more |= read.is_none();
        Ok(read)
    }

    /// Truncates `messages` before the first one whose original topic the consumer may not read. This matters if the
    /// worker's own topic is a retry or dead-letter topic. A `QueueRef::Retry` needs no check, because it delivers only
    /// retries of the worker's topic.
    fn truncate_to_authorized(
        &self,
        queue_ref: QueueRef,
        messages: &mut Vec<MessageView>,
    ) -> Result<(), Refusal> {
        let rights = &self.request.rights;
        if !queue_ref.is_retry() && rights.checks_each_message_of(&self.worker.topic) {
            messages.truncate(rights.consumable_prefix_len(messages)?);
        }
        Ok(())
    }

    /// Pairs messages with the verdicts of the group's deployed filter. The result may cover only a prefix of
    /// `messages`, since filtering stops at the deadline, or once `max_kept` messages are kept.
    async fn apply_filter(
        &mut self,
        queue_ref: QueueRef,
        messages: Vec<MessageView>,
        max_kept: usize,
    ) -> Result<Vec<(MessageView, Verdict)>, NoVerdict> {
        let worker = self.worker;
        let filters = &worker.service.filters;
        // Without a filter, the first `max_kept` messages are kept.
        let mut kept = vec![true; max_kept];
        if filters.applies_to_group(&worker.group) {
            let unparked_messages = messages
                .iter()
                .filter(|message| worker.park_target(queue_ref, message).is_none());
            let unparked_messages = Arc::new(Vec::from_iter(unparked_messages.cloned()));
            let call = filters.apply(
                &worker.group,
                &unparked_messages,
                max_kept,
                self.limits.deadline,
            );
            kept = worker.settle_during(call).await?;
            // No verdict at all means that the deadline has passed.
            self.is_out_of_time |= kept.is_empty() && !unparked_messages.is_empty();
        }
        Ok(self.with_verdicts(queue_ref, messages, kept))
    }

    /// `kept` has the filter's results, in order, for the messages that need not be parked. The returned list ends
    /// before the first such message without a result.
    fn with_verdicts(
        &self,
        queue_ref: QueueRef,
        messages: Vec<MessageView>,
        kept: Vec<bool>,
    ) -> Vec<(MessageView, Verdict)> {
        let mut kept = kept.into_iter();
        let classified = messages.into_iter().map_while(|message| {
            let verdict = match self.worker.park_target(queue_ref, &message) {
                Some(topic) => Verdict::Parked(topic),
                None if kept.next()? => Verdict::Kept,
                None => Verdict::Dropped,
            };
            Some((message, verdict))
        });
        classified.collect()
    }
}
