//! Builds the answers to sends, and holds acknowledgements back until their messages are flushed or replicated.

use std::sync::Arc;

use minimq_protocol::code::response;
use minimq_protocol::header::{SendMessageAnswer, SendMessageRefusal};
use minimq_protocol::message::dedup::SendAnswer;
use minimq_protocol::message::id::MAX_ID_LEN;
use minimq_protocol::{Command, RequestId};
use minimq_remoting::DeferredAnswers;

use crate::base::{Refusal, spawn};
use crate::config::BrokerConfig;
use crate::log::{DurabilityWait, WaitOutcome};
use crate::produce::{Confirmation, MessageIds, Receipt, Wait};
use crate::services::Broker;

/// A send that is in the commit log and not acknowledged yet.
pub(super) struct StoredSend {
    pub(super) id: RequestId,
    pub(super) receipt: Receipt,
    pub(super) confirmation: Confirmation,
}

impl StoredSend {
    /// `durability_code` is the outcome of waiting for the flush and the slaves, as a response code.
    pub(super) fn acknowledge(
        &self,
        config: &BrokerConfig,
        durability_code: i32,
        write: impl FnOnce(RequestId, i32, &SendAnswer<'_>),
    ) {
        let mut buffer = [0; MAX_ID_LEN];
        let msg_id = match &self.receipt.message_ids {
            MessageIds::One(id) => id.write(&mut buffer),
            MessageIds::Many(text) => text,
        };
        let header = SendMessageAnswer {
            msg_id,
            queue_id: self.receipt.queue_id,
            queue_offset: self.receipt.queue_offset,
            recall_handle: self.receipt.recall_handle.as_deref(),
            msg_region: Some(&config.broker.region_id),
            trace_on: Some(config.broker.trace_on),
        };
        let header = SendAnswer {
            stored: header,
            placements: self.receipt.placements.as_deref(),
            transaction_id: self.receipt.transaction_id.as_deref(),
        };
        write(self.id, self.confirmation.code(durability_code), &header);
    }
}

pub(super) fn refusal_answer(config: &BrokerConfig, id: RequestId, refusal: &Refusal) -> Command {
    let header = SendMessageRefusal {
        msg_region: Some(&config.broker.region_id),
        trace_on: Some(config.broker.trace_on),
    };
    refusal.to_answer(id).with_header(&header)
}

/// Stored sends that are acknowledged together, so that they need one waiter on the log and wake their connection once.
pub(super) struct PendingAcks {
    pub(super) deferred: DeferredAnswers,
    sends: Vec<StoredSend>,
    /// The offset up to which the commit log must be durable.
    end_offset: i64,
    durability: DurabilityWait,
}

impl PendingAcks {
    pub(super) fn new(deferred: DeferredAnswers, durability: DurabilityWait) -> Self {
        Self {
            deferred,
            sends: Vec::new(),
            end_offset: 0,
            durability,
        }
    }

    /// The caller must already have marked this send as in flight, with `DeferredAnswers::promise`.
    #[inline]
    pub(super) fn push(&mut self, stored: StoredSend) {
        self.end_offset = stored.receipt.end.max(self.end_offset);
        self.sends.push(stored);
    }

    pub(super) fn answer_after(self, wait: Wait, broker: &Arc<Broker>) {
        match wait {
            Wait::NewTopic => spawn(self.answer_when_registered(broker.clone())),
            Wait::Durability => self.answer_when_durable(broker),
            Wait::Nothing => self.answer(&broker.config.get(), Ok(response::SUCCESS)),
        }
    }

    /// Answers sends that have created their topics. Waits briefly for the registration with the name servers, and then
    /// for an fsync. The connection's other sends do not wait.
    async fn answer_when_registered(mut self, broker: Arc<Broker>) {
        broker.registration.wait_briefly(&broker.stopping).await;
        self.durability.needs_fsync = true;
        self.answer_when_durable(&broker);
    }

    /// Answers once the log is durable up to `end_offset`. If the wait for slaves times out and a failover could lose
    /// the messages, the producer gets an error, so that it resends them.
    fn answer_when_durable(self, broker: &Arc<Broker>) {
        broker
            .log
            .when_durable(self.end_offset, self.durability, |log, result| {
                self.answer(&log.config(), log.outcome_for_producer(result))
            });
    }

    fn answer(mut self, config: &BrokerConfig, result: WaitOutcome) {
        for stored in &self.sends {
            match &result {
                Ok(code) => stored.acknowledge(config, *code, |id, code, header| {
                    self.deferred.answer_head(id, code, None, Some(header), &[]);
                }),
                Err(refusal) => self
                    .deferred
                    .answer(stored.id, refusal_answer(config, stored.id, refusal)),
            }
        }
        self.deferred.send();
    }
}
