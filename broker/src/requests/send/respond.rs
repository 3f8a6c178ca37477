//! Decides whether each send of a connection is answered at once, answered after a wait, forwarded to the master, or
//! parked.

use std::sync::Arc;

use minimq_protocol::code::response;
use minimq_protocol::refusal::RefusalKind;
use minimq_remoting::Answers;

use crate::base::Refusal;
use crate::config::BrokerConfig;
use crate::log::DurabilityWait;
use crate::produce::{Plan, Wait};
use crate::requests::context::{ForwardQueue, PendingQueues, SendRequest};
use crate::services::Broker;

use super::acknowledge::{PendingAcks, refusal_answer};
use super::batch::Batch;
use super::parked::park;

pub(super) struct SendResponder<'r, 'a> {
    pub(super) broker: &'r Arc<Broker>,
    pub(super) config: &'r BrokerConfig,
    pub(super) answers: &'r mut Answers<'a>,
    pub(super) to_forward: &'r mut ForwardQueue,
    pub(super) pending_queues: &'r mut PendingQueues,
}

impl SendResponder<'_, '_> {
    pub(super) fn respond(&mut self, batch: &Batch<'_>, durability: DurabilityWait) {
        let mut awaiting_durability: Option<PendingAcks> = None;
        let mut awaiting_topic: Option<PendingAcks> = None;
        for ((request, plan), result) in batch.results(durability) {
            // Attributes the next answer to this request code in the latency metrics.
            self.answers.answers_to(request.code());
            let stored = match result {
                Ok(stored) => stored,
                // The broker is still reading the topic's deduplication window from the log.
                Err(refusal) if refusal.kind == Some(RefusalKind::ReadingLog) => {
                    self.park(request, plan);
                    continue;
                }
                Err(refusal) => {
                    self.refuse_or_forward(request, &refusal);
                    continue;
                }
            };
            let acks_for_wait = match stored.confirmation.wait {
                Wait::NewTopic => &mut awaiting_topic,
                Wait::Durability => &mut awaiting_durability,
                Wait::Nothing => {
                    stored.acknowledge(self.config, response::SUCCESS, |id, code, header| {
                        self.answers.answer_head(id, code, None, Some(header), &[]);
                    });
                    continue;
                }
            };
            let pending = acks_for_wait
                .get_or_insert_with(|| PendingAcks::new(self.answers.deferred(), durability));
            // Count the request as in flight, so that a shutdown keeps the connection open for its answer.
            pending.deferred.promise(stored.id);
            pending.push(stored);
        }
        if let Some(pending) = awaiting_durability {
            pending.answer_after(Wait::Durability, self.broker);
        }
        if let Some(pending) = awaiting_topic {
            pending.answer_after(Wait::NewTopic, self.broker);
        }
    }

    pub(super) fn refuse_or_forward(&mut self, request: &SendRequest, refusal: &Refusal) {
        if refusal.kind == Some(RefusalKind::NotMaster)
            && self.to_forward.should_forward(self.broker)
            && let Some(command) = request.to_command()
        {
            return self.to_forward.push(command);
        }
        let id = request.id();
        self.answers.answers_to(request.code());
        self.answers
            .answer(id, refusal_answer(self.config, id, refusal));
    }

    pub(super) fn park(&mut self, request: &SendRequest, plan: &Plan<'_>) {
        park(
            self.broker,
            self.pending_queues,
            request,
            plan,
            self.answers,
        );
    }
}
