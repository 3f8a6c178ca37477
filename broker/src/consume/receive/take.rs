//! One attempt of a worker to answer a receive request. A search can make progress without selecting a message, for
//! example by moving a cursor past messages that a filter drops.

use minimq_protocol::body::SubscriptionGroupConfig;
use minimq_protocol::code::response;
use minimq_protocol::settings::attributes::PRIORITY_FACTOR;
use tokio::time::Instant;

use super::exchange::{ReceiveRequest, ReceivedBatch};
use super::queue_ref::QueueRef;
use super::search::{Search, SearchLimits, SearchOutcome};
use super::worker_state::GroupWorker;
use crate::base::Refusal;
use crate::consume::filters::NoVerdict;
use crate::quota::Grant;
use crate::state::MAX_QUEUES;

pub(super) enum TakeOutcome {
    Messages(ReceivedBatch),
    /// No message yet, but the search is incomplete and should be repeated at once.
    Incomplete,
    /// All queues were searched, and none has a message for this request now.
    Nothing,
    /// This consumer gets nothing until it has finished its messages. Another one may get some.
    Busy,
}

/// What the searches of one round share.
#[derive(Clone, Copy)]
pub(super) struct Round {
    /// When the searches of this round must pause.
    pub(super) deadline: Instant,
    /// Whether this round has already created the cursors of new queues. That work visits every queue of the topic, so
    /// later requests for a single queue skip it.
    pub(super) queues_initialized: bool,
}

struct SearchPlan {
    queues: Vec<QueueRef>,
    limits: SearchLimits,
    /// Why the queues of the retry topic could not be initialized, for example because the table of offsets is full.
    /// The other queues are searched anyway.
    retry_error: Option<Refusal>,
}

impl GroupWorker {
    /// Answers a request that wants no messages, and only stores a new group's start offsets.
    pub(super) fn init_cursors_only(
        &self,
        request: &ReceiveRequest,
    ) -> Result<ReceivedBatch, Refusal> {
        self.check_request(request)?;
        let round = Round {
            deadline: Instant::now(),
            queues_initialized: false,
        };
        let max_count = 0;
        self.prepare_search(request, max_count, round)?;
        Ok(ReceivedBatch {
            pop_ms: self.service.clock.now_ms(),
            ..ReceivedBatch::default()
        })
    }

    /// `grant` says how many messages the quotas allow, if any quota applies.
    pub(super) async fn take(
        &mut self,
        request: &ReceiveRequest,
        grant: Option<Grant>,
        round: Round,
    ) -> Result<TakeOutcome, Refusal> {
        self.check_request(request)?;
        let count = grant.as_ref().map_or(request.count, |grant| grant.count);
        let SearchPlan {
            queues,
            limits,
            retry_error,
        } = self.prepare_search(request, count, round)?;
        let SearchOutcome {
            delivery,
            has_more,
            is_consumer_busy,
            resume_at,
            error,
        } = Search::new(self, request, limits).run(&queues).await?;
        if request.queue_id.is_none() {
            // Choose the queue with which the next search begins. An interrupted search goes on at `resume_at`. A
            // complete one advances by one, but only if it found messages. If empty searches advanced too, the
            // successful ones could always begin at the same few queues, and the others would starve.
            let advance = resume_at.unwrap_or(usize::from(!delivery.selected.is_empty()));
            self.next_queue = (self.next_queue + advance) % queues.len();
        }
        // A search is stuck if it has hit its deadline without any progress. Later searches may do the same, so a
        // queue's error must then be reported without waiting for a complete search.
        let is_stuck = resume_at.is_some() && delivery.steps.is_empty();
        let is_at_pending_limit = delivery.newly_pending >= limits.pending_capacity;
        let Some(batch) = self.deliver(delivery, request)? else {
            return Ok(TakeOutcome::Incomplete);
        };
        if !batch.records.is_empty() {
            if let Some(grant) = grant {
                grant.set_used(batch.records.len());
            }
            return Ok(TakeOutcome::Messages(batch));
        }
        // A missing filter server affects all queues. The failure of one queue is normally reported only once the
        // search is complete, since other queues may still have messages.
        match (error, retry_error) {
            (Some(NoVerdict::NoServer(refusal)), _) => {
                // Refuse all waiting requests, or each would wait for the missing filter server in turn.
                self.refuse_all(&refusal);
                Err(refusal)
            }
            (Some(NoVerdict::Refused(refusal)), _) if is_stuck || !has_more => Err(refusal),
            _ if is_consumer_busy => Ok(TakeOutcome::Busy),
            _ if has_more => Ok(TakeOutcome::Incomplete),
            (_, Some(refusal)) => Err(refusal),
            _ if is_at_pending_limit => Err(self
                .service
                .limit_refusal(&self.group, &self.service.config.get())),
            _ => Ok(TakeOutcome::Nothing),
        }
    }

    fn check_request(&self, request: &ReceiveRequest) -> Result<(), Refusal> {
        let service = &self.service;
        let config = service.config.to_arc();
        request.rights.require(self.needed_rights())?;
        // Fail if the delivery could not be recorded durably.
        service.log.check_changes_allowed()?;
        let peer = request.connection.peer();
        // A placeholder. `prepare_search` checks the queue id that the request asks for.
        let queue_id = 0;
        service.metadata.check_consume_allowed(
            &config,
            (&self.group, &self.topic, queue_id),
            peer,
        )?;
        Ok(())
    }

    /// Brings the group's cursors up to date, and chooses the order of the queues and the limits of the search.
    fn prepare_search(
        &self,
        request: &ReceiveRequest,
        max_count: usize,
        round: Round,
    ) -> Result<SearchPlan, Refusal> {
        let service = &self.service;
        let topic = service.topics.get(&self.topic).unwrap_or_default();
        let queue_count = topic.read_queue_nums.clamp(1, MAX_QUEUES);
        if let Some(id) = request.queue_id.filter(|id| *id >= queue_count) {
            return Err(Refusal::new(
                response::INVALID_PARAMETER,
                format!(
                    "queueId is {id}, topic {} has {queue_count} queues",
                    self.topic
                ),
            ));
        }
        let requested_queue = request.queue_id.map(QueueRef::Topic);
        let lacks_cursor = |id: QueueRef| self.with_queue(id, |_| ()).is_none();
        if !round.queues_initialized || requested_queue.is_none_or(lacks_cursor) {
            self.init_new_queues(queue_count, &request.start)?;
        }
        let mut queues = match requested_queue {
            Some(id) => vec![id],
            None => (0..queue_count).map(QueueRef::Topic).collect(),
        };
        let retry_error = self
            .retry_queues()
            .map(|retries| queues.extend(retries))
            .err();
        let settings = self.settings();
        let is_in_order =
            request.in_order || settings.consume_message_orderly == Some(true) || topic.is_fifo();
        self.drop_expired_pending(&queues)?;
        let is_by_priority = topic.message_type() == Some("PRIORITY")
            && !is_in_order
            && fastrand::u8(..100) < priority_factor(&settings);
        if is_by_priority {
            self.sort_by_priority(&mut queues, queue_count);
        } else if request.queue_id.is_none() {
            // Round-robin, so that the queues' cursors stay near each other in the commit log, and a block read for one
            // queue also serves the others.
            let first = self.next_queue % queues.len();
            queues.rotate_left(first);
        } else {
            // Start at random, so that neither the requested queue nor the retry queues starve.
            let first = fastrand::usize(..queues.len());
            queues.rotate_left(first);
        }
        let limits = SearchLimits {
            deadline: round.deadline,
            max_count,
            pending_capacity: service.remaining_capacity(&self.group, &service.config.get()),
            max_attempts: i64::from(
                request
                    .max_retries
                    .unwrap_or(settings.retry_limit(is_in_order)),
            ) + 1,
            is_in_order,
            is_by_priority,
        };
        Ok(SearchPlan {
            queues,
            limits,
            retry_error,
        })
    }
}

/// The percentage of a group's requests that get the highest priorities first.
fn priority_factor(group: &SubscriptionGroupConfig) -> u8 {
    let factor = PRIORITY_FACTOR.number_in(&group.attributes);
    factor
        .and_then(|factor| factor.try_into().ok())
        .unwrap_or(100)
}
