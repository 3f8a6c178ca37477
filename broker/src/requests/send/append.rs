//! All sends of one read are stored under one hold of the append lock and answered together.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::code::response;
use minimq_protocol::header::{SendMessageAnswer, SendMessageRefusal};
use minimq_protocol::internal::dedup::SendAnswer;
use minimq_protocol::message_id::MAX_ID_LEN;
use minimq_protocol::name::group_of_retry_topic;
use minimq_protocol::properties::{Properties, name as property};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::{Command, RequestId};
use minimq_remoting::{Answers, Connection, DeferredAnswers};
use minimq_store::AppendResult;
use tokio::time::Instant;

use crate::base::{Refusal, may_block, spawn};
use crate::config::BrokerConfig;
use crate::dedup::Skipped;
use crate::log::{Awaited, Waited};
use crate::produce::{Confirmation, MessageIds, Plan, Planner, Receipt, Wait};
use crate::requests::context::{Planned, SendRequest, Session, StoreBuffers};
use crate::services::Broker;
use crate::statistics::ReadTimer;

use super::parked::park;
use super::quota::QuotaCheck;

/// Buffers larger than this are not kept.
const KEPT_SCRATCH: usize = 256 * 1024;
/// Lists with room for more messages are not kept.
const KEPT_MESSAGES: usize = 1024;

/// An empty list with the memory of `list`, for items with another lifetime.
fn emptied<A, B>(mut list: Vec<A>) -> Vec<B> {
    list.clear();
    list.into_iter().filter_map(|_| None).collect()
}

/// A stored send that is to be answered.
struct Stored {
    id: RequestId,
    receipt: Receipt,
    confirmation: Confirmation,
}

/// Planned sends of one connection, which are stored together.
struct Batch<'b> {
    planner: &'b Planner<'b>,
    plans: &'b [Planned<'b>],
    scratch: &'b [u8],
    connection: &'b Connection,
}

impl Batch<'_> {
    /// Appends and counts the messages. Their outcomes are left in `buffers`.
    async fn store(
        &self,
        broker: &Broker,
        buffers: &mut StoreBuffers,
        timer: &mut ReadTimer,
        begun: Instant,
    ) -> Skipped {
        let mut messages = emptied(std::mem::take(&mut buffers.messages));
        for (_, plan) in self.plans {
            note_asker(broker, plan, self.connection);
            self.planner.messages(plan, self.scratch, &mut messages);
        }
        timer.messages(messages.len());
        timer.stage();
        let sends = &broker.sends;
        let skipped = sends
            .append_planned(self.plans, &messages, &mut buffers.outcomes)
            .await;
        broker
            .stats
            .store
            .put_took(messages.len() as u64, begun.elapsed());
        timer.stage();
        if messages.capacity() <= KEPT_MESSAGES {
            buffers.messages = emptied(messages);
        }
        sends.count(
            &mut buffers.counted,
            self.plans,
            &buffers.outcomes,
            &skipped,
        );
        skipped
    }
}

/// Stores and answers what was collected. What only a new master can take is kept to be forwarded.
pub(crate) async fn append_collected(
    broker: &Arc<Broker>,
    session: &mut Session,
    answers: &mut Answers<'_>,
) {
    let Session {
        sends: collected,
        forwarded,
        timer,
        ..
    } = session;
    if !collected.lanes.is_empty() {
        Box::pin(collected.lanes.drain(broker)).await;
    }
    if broker.role.is_quick && broker.store.log_store().gate().check().is_err() {
        Box::pin(wait_for_slaves(broker)).await;
    }
    let mut requests = std::mem::take(&mut collected.requests);
    let config = broker.config.to_arc();
    let replying = Replying { config: &config };
    let mut refuse = |answers: &mut Answers<'_>, request: &SendRequest, refusal: &Refusal| {
        if refusal.kind == Some(RefusalKind::NotMaster)
            && forwarded.is_open(broker)
            && let Some(command) = request.to_command()
        {
            return forwarded.push(command);
        }
        answers.answers_to(request.code());
        answers.answer(request.id(), replying.refusal(request.id(), refusal));
    };
    if let Some(refusal) = broker.sends.busy(&config) {
        for request in &requests {
            refuse(answers, request, &refusal);
        }
        return;
    }
    let mut scratch = std::mem::take(&mut collected.scratch);
    let mut planner = broker.sends.planner(&config, answers.connection().peer());
    let mut plans = emptied(std::mem::take(&mut collected.plans));
    let mut stored_before = Vec::new();
    // The block keeps `quotas` out of the future, which is part of every connection's task.
    {
        let mut quotas = QuotaCheck::new(broker, &mut collected.interrupted);
        for request in &requests {
            let planned = match request.message() {
                Ok(message) if !quotas.admits(request, &message.header, answers) => continue,
                Ok(message) => planner.plan(message, &mut scratch),
                Err(error) => planner.check_master().and(Err(error.into())),
            };
            if let Ok(plan) = &planned {
                quotas.charge(plan);
            }
            match planned {
                Ok(plan) if plan.is_dead_letter => match earlier_letter(broker, &plan) {
                    Ok(Some(letter)) => stored_before.push(((request, plan), letter)),
                    Ok(None) => plans.push((request, plan)),
                    Err(refusal) => refuse(answers, request, &refusal),
                },
                Ok(plan) if collected.lanes.contains(plan.header.topic) => {
                    park(broker, &mut collected.lanes, request, &plan, answers)
                }
                Ok(plan) => plans.push((request, plan)),
                Err(refusal) => refuse(answers, request, &refusal),
            }
        }
        quotas.finish();
    }
    let begun = Instant::now();
    collected.pending.any = true;
    let batch = Batch {
        planner: &planner,
        plans: &plans,
        scratch: &scratch,
        connection: answers.connection(),
    };
    let skipped = batch
        .store(broker, &mut collected.buffers, timer, begun)
        .await;
    let mut outcomes = std::mem::take(&mut collected.buffers.outcomes);
    // These are answered as if they had been stored now, so their answers wait until the letters are durable.
    for (planned, letter) in stored_before {
        plans.push(planned);
        outcomes.push(Ok(letter));
    }

    let awaited = broker.log.awaited(&config, begun);
    let mut storing: Option<WaitingAnswers> = None;
    let mut making: Option<WaitingAnswers> = None;
    let mut rest = outcomes.as_slice();
    for (request, plan) in &plans {
        let first = outcomes.len() - rest.len();
        let (own, behind) = rest.split_at(plan.count.min(rest.len()));
        rest = behind;
        answers.answers_to(request.code());
        let receipt = match broker.sends.receipt(plan, own, first, &skipped) {
            Ok(receipt) => receipt,
            Err(refusal) if refusal.kind == Some(RefusalKind::ReadingLog) => {
                park(broker, &mut collected.lanes, request, plan, answers);
                continue;
            }
            Err(refusal) => {
                refuse(answers, request, &refusal);
                continue;
            }
        };
        let stored = Stored {
            id: request.id(),
            confirmation: Confirmation::of(plan, awaited),
            receipt,
        };
        let waiting = match stored.confirmation.wait {
            Wait::NewTopic => &mut making,
            Wait::Durability => &mut storing,
            Wait::Nothing => {
                replying.stored(&stored, response::SUCCESS, |id, code, header| {
                    answers.answer_head(id, code, None, Some(header), &[]);
                });
                continue;
            }
        };
        let waiting = waiting.get_or_insert_with(|| WaitingAnswers {
            deferred: answers.deferred(),
            all: Vec::new(),
            end: 0,
            awaited,
        });
        waiting.deferred.promise(request.id());
        waiting.end = stored.receipt.end.max(waiting.end);
        waiting.all.push(stored);
    }
    if let Some(waiting) = storing {
        waiting.answer_after(Wait::Durability, broker);
    }
    if let Some(waiting) = making {
        waiting.answer_after(Wait::NewTopic, broker);
    }
    if plans.capacity() <= KEPT_MESSAGES {
        collected.plans = emptied(plans);
    }
    requests.clear();
    outcomes.clear();
    scratch.clear();
    if requests.capacity() <= KEPT_MESSAGES {
        collected.requests = requests;
    }
    if outcomes.capacity() <= KEPT_MESSAGES {
        collected.buffers.outcomes = outcomes;
    }
    if scratch.capacity() <= KEPT_SCRATCH {
        collected.scratch = scratch;
    }
    timer.stage();
}

/// A short lease ends with any stall, and a new master lacks its slaves for a moment. Sends wait for that, but not through a long outage.
async fn wait_for_slaves(broker: &Broker) {
    let Some(since) = broker.slaves.shut_since() else {
        return;
    };
    while since.elapsed() < broker.timings.hold
        && broker.slaves.shut_since().is_some()
        && !broker.stopping.is_cancelled()
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Stores and answers one send that has passed the quotas, outside the task of its connection.
pub(super) async fn append_alone(
    broker: &Arc<Broker>,
    request: &SendRequest,
    connection: &Connection,
    mut deferred: DeferredAnswers,
) {
    let config = broker.config.to_arc();
    let awaited = broker.log.awaited(&config, Instant::now());
    let storing = async {
        let mut planner = broker.sends.planner(&config, connection.peer());
        let mut scratch = Vec::new();
        let plans = [(request, planner.plan(request.message()?, &mut scratch)?)];
        let [(_, plan)] = &plans;
        let batch = Batch {
            planner: &planner,
            plans: &plans,
            scratch: &scratch,
            connection,
        };
        let mut buffers = StoreBuffers::default();
        let skipped = batch
            .store(
                broker,
                &mut buffers,
                &mut ReadTimer::default(),
                Instant::now(),
            )
            .await;
        broker.store.log_store().tell_followers();
        Ok::<_, Refusal>(Stored {
            id: request.id(),
            confirmation: Confirmation::of(plan, awaited),
            receipt: broker.sends.receipt(plan, &buffers.outcomes, 0, &skipped)?,
        })
    };
    match storing.await {
        Ok(stored) => {
            let wait = stored.confirmation.wait;
            let waiting = WaitingAnswers {
                deferred,
                end: stored.receipt.end,
                all: vec![stored],
                awaited,
            };
            waiting.answer_after(wait, broker);
        }
        Err(refusal) => {
            let replying = Replying { config: &config };
            deferred.answer(request.id(), replying.refusal(request.id(), &refusal));
            deferred.send();
        }
    }
}

/// Remembers the connection on which the sender of a request waits for its reply.
fn note_asker(broker: &Broker, plan: &Plan<'_>, connection: &Connection) {
    if plan.asks
        && let Some(client) = Properties::new(plan.header.properties.unwrap_or_default())
            .get(property::REPLY_TO_CLIENT)
    {
        broker.clients.asks(client, connection);
    }
}

/// Where the dead letter that a send would make is stored already.
#[cold]
fn earlier_letter(broker: &Broker, plan: &Plan<'_>) -> Result<Option<AppendResult>, Refusal> {
    let Some(group) = group_of_retry_topic(plan.header.topic) else {
        return Ok(None);
    };
    may_block(|| {
        broker
            .retries
            .letter_for_copy(group, &plan.header, plan.body)
    })
}

/// How sends of this broker are answered.
struct Replying<'r> {
    config: &'r BrokerConfig,
}

impl Replying<'_> {
    fn stored(
        &self,
        stored: &Stored,
        waited: i32,
        answer: impl FnOnce(RequestId, i32, &SendAnswer<'_>),
    ) {
        let mut buffer = [0; MAX_ID_LEN];
        let msg_id = match &stored.receipt.message_ids {
            MessageIds::One(id) => id.write(&mut buffer),
            MessageIds::Many(text) => text,
        };
        let header = SendMessageAnswer {
            msg_id,
            queue_id: stored.receipt.queue_id,
            queue_offset: stored.receipt.queue_offset,
            recall_handle: stored.receipt.recall_handle.as_deref(),
            msg_region: Some(&self.config.broker.region_id),
            trace_on: Some(self.config.broker.trace_on),
        };
        let header = SendAnswer {
            stored: header,
            placements: stored.receipt.placements.as_deref(),
            transaction_id: stored.receipt.transaction_id.as_deref(),
        };
        answer(stored.id, stored.confirmation.code(waited), &header);
    }

    fn refusal(&self, id: RequestId, refusal: &Refusal) -> Command {
        let header = SendMessageRefusal {
            msg_region: Some(&self.config.broker.region_id),
            trace_on: Some(self.config.broker.trace_on),
        };
        refusal.to_answer(id).with_header(&header)
    }
}

/// A read's sends that are stored and answered when they are durable: one waiter, one wake of the connection.
struct WaitingAnswers {
    deferred: DeferredAnswers,
    all: Vec<Stored>,
    /// End of the last of them in the log.
    end: i64,
    awaited: Awaited,
}

impl WaitingAnswers {
    fn answer_after(self, wait: Wait, broker: &Arc<Broker>) {
        match wait {
            Wait::NewTopic => spawn(self.for_topics(broker.clone())),
            Wait::Durability => self.until_durable(broker),
            Wait::Nothing => self.answer(&broker.config.get(), Ok(response::SUCCESS)),
        }
    }

    /// Answers sends whose topics were just created, when these are on disk and the name servers know them. Other sends on the same
    /// connection do not wait for that.
    async fn for_topics(mut self, broker: Arc<Broker>) {
        broker.registration.soon_told(&broker.stopping).await;
        self.awaited.disk = true;
        self.until_durable(&broker);
    }

    fn until_durable(self, broker: &Arc<Broker>) {
        broker
            .log
            .when_durable(self.end, self.awaited, |log, waited| {
                self.answer(&log.config(), log.for_producer(waited))
            });
    }

    fn answer(mut self, config: &BrokerConfig, waited: Waited) {
        let replying = Replying { config };
        for stored in &self.all {
            match &waited {
                Ok(waited) => replying.stored(stored, *waited, |id, code, header| {
                    self.deferred.answer_head(id, code, None, Some(header), &[]);
                }),
                Err(refusal) => self
                    .deferred
                    .answer(stored.id, replying.refusal(stored.id, refusal)),
            }
        }
        self.deferred.send();
    }
}
