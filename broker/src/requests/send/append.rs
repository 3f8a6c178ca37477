//! All sends of one read are stored under one hold of the append lock and answered together.

use std::sync::Arc;

use minimq_protocol::code::response;
use minimq_protocol::header::{SendMessageAnswer, SendMessageRefusal};
use minimq_protocol::internal::dedup::{Placement, SendAnswer};
use minimq_protocol::message_id::{MAX_ID_LEN, OffsetId};
use minimq_protocol::name::{SCHEDULE_TOPIC, group_of_retry_topic};
use minimq_protocol::properties::{Properties, name as property};
use minimq_protocol::refusal::RefusalKind;
use minimq_protocol::timer::RecallHandle;
use minimq_protocol::{Command, RequestId};
use minimq_remoting::{Answers, Connection, DeferredAnswers};
use minimq_store::{AppendError, AppendOutcome, AppendResult, Store};
use tokio::time::Instant;

use crate::base::{Refusal, may_block, spawn};
use crate::config::BrokerConfig;
use crate::dedup::{Skip, Skipped};
use crate::log::records::append_refusal;
use crate::log::{Awaited, Waited};
use crate::produce::Plan;
use crate::requests::context::{Planned, SendRequest, Session};
use crate::services::Broker;
use crate::statistics::{PutCache, Sizes, StoredMessages};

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

/// What a stored send is answered with.
#[derive(Debug)]
struct Stored {
    id: RequestId,
    queue_id: i32,
    queue_offset: i64,
    message_ids: MessageIds,
    recall_handle: Option<String>,
    /// Only if some of its messages were stored before.
    placements: Option<String>,
}

#[derive(Debug)]
enum MessageIds {
    One(OffsetId),
    Many(String),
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
    if let Some(refusal) = busy(&broker.store, &config) {
        for request in &requests {
            refuse(answers, request, &refusal);
        }
        return;
    }
    let mut scratch = std::mem::take(&mut collected.scratch);
    let mut outcomes = std::mem::take(&mut collected.outcomes);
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
    let mut messages = emptied(std::mem::take(&mut collected.messages));
    for (_, plan) in &plans {
        note_asker(broker, plan, answers.connection());
        planner.messages(plan, &scratch, &mut messages);
    }
    timer.messages(messages.len());
    timer.stage();
    let begun = Instant::now();
    collected.pending.any = true;
    let skipped = broker
        .sends
        .append_planned(&plans, &messages, &mut outcomes)
        .await;
    let stats = &broker.stats;
    stats.store.put_took(messages.len() as u64, begun.elapsed());
    timer.stage();
    if messages.capacity() <= KEPT_MESSAGES {
        collected.messages = emptied(messages);
    }
    count(broker, &mut collected.counted, &plans, &outcomes, &skipped);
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
        let (stored, end) = match outcome_of(broker, request.id(), plan, own, first, &skipped) {
            Ok(stored) => stored,
            Err(refusal) if refusal.kind == Some(RefusalKind::ReadingLog) => {
                park(broker, &mut collected.lanes, request, plan, answers);
                continue;
            }
            Err(refusal) => {
                refuse(answers, request, &refusal);
                continue;
            }
        };
        let code = code_if_in_time(plan, awaited);
        let waits = plan.waits && awaited.any();
        if plan.made_topic || waits {
            let waiting = if plan.made_topic {
                &mut making
            } else {
                &mut storing
            };
            let waiting = waiting.get_or_insert_with(|| WaitingAnswers {
                deferred: answers.deferred(),
                all: Vec::new(),
                end: 0,
                awaited,
            });
            waiting.deferred.promise(request.id());
            waiting.all.push((code, stored));
            waiting.end = end.max(waiting.end);
        } else {
            replying.stored(&stored, code, |id, code, header| {
                answers.answer_head(id, code, None, Some(header), &[]);
            });
        }
    }
    if let Some(waiting) = storing {
        waiting.until_durable(broker);
    }
    if let Some(waiting) = making {
        spawn(waiting.for_topics(broker.clone()));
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
        collected.outcomes = outcomes;
    }
    if scratch.capacity() <= KEPT_SCRATCH {
        collected.scratch = scratch;
    }
    timer.stage();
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
        note_asker(broker, plan, connection);
        let mut messages = Vec::new();
        planner.messages(plan, &scratch, &mut messages);
        let mut outcomes = Vec::new();
        let skipped = broker
            .sends
            .append_planned(&plans, &messages, &mut outcomes)
            .await;
        broker.store.log_store().tell_followers();
        count(
            broker,
            &mut PutCache::default(),
            &plans,
            &outcomes,
            &skipped,
        );
        let stored = outcome_of(broker, request.id(), plan, &outcomes, 0, &skipped)?;
        drop(messages);
        let [(_, plan)] = plans;
        Ok::<_, Refusal>((plan, stored))
    };
    match storing.await {
        Ok((plan, (stored, end))) => {
            let all = vec![(code_if_in_time(&plan, awaited), stored)];
            let waiting = WaitingAnswers {
                deferred,
                all,
                end,
                awaited,
            };
            if plan.made_topic {
                spawn(waiting.for_topics(broker.clone()));
            } else if plan.waits && awaited.any() {
                waiting.until_durable(broker);
            } else {
                waiting.answer(&config, Ok(response::SUCCESS));
            }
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

fn code_if_in_time(plan: &Plan<'_>, awaited: Awaited) -> i32 {
    if plan.waits && awaited.lacks_slave {
        response::SLAVE_NOT_AVAILABLE
    } else {
        response::SUCCESS
    }
}

/// What came of a send. `own` has the outcomes of its messages, which begin at the index `first` of their read.
fn outcome_of(
    broker: &Broker,
    id: RequestId,
    plan: &Plan<'_>,
    own: &[AppendOutcome],
    first: usize,
    skipped: &Skipped,
) -> Result<(Stored, i64), Refusal> {
    let skip = skipped.range(first..first + own.len()).next();
    if let Some((_, Skip::Refused(refusal))) = skip {
        return Err(refusal.clone());
    }
    let (mut stored, mut end) = stored(broker, id, plan, own)
        .map_err(|error| append_refusal(&broker.store, &broker.config.get(), &error))?;
    if skip.is_some() {
        end = stored.name_first_copies(broker, own, |index| skipped.get(&(first + index)));
    }
    Ok((stored, end))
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

/// The refusal of all sends while the append lock is held too long.
fn busy(store: &Store, config: &BrokerConfig) -> Option<Refusal> {
    let held = store.log_store().append_lock_held_ms();
    let busy = held > config.store.os_page_cache_busy_time_out_mills && held < 10_000_000;
    busy.then(|| {
        let remark = format!(
            "[REJECTREQUEST]system busy, start flow control for a while: an append has been running for {held} ms"
        );
        Refusal::new(response::SYSTEM_BUSY, remark)
    })
}

/// Counts what was stored. Consecutive sends to one topic are counted together; only delayed messages are counted by queue.
fn count(
    broker: &Broker,
    counted: &mut PutCache,
    plans: &[Planned<'_>],
    outcomes: &[AppendOutcome],
    skipped: &Skipped,
) {
    let mut run: Option<StoredMessages<'_>> = None;
    let mut rest = outcomes;
    for (_, plan) in plans {
        let first = outcomes.len() - rest.len();
        let (own, behind) = rest.split_at(plan.count.min(rest.len()));
        rest = behind;
        let mut sizes = Sizes::default();
        for (index, outcome) in (first..).zip(own) {
            if let Ok(result) = outcome
                && !skipped.contains_key(&index)
            {
                sizes.add(result.size);
            }
        }
        if sizes.bytes == 0 {
            continue;
        }
        match &mut run {
            Some(run)
                if run.topic == plan.topic
                    && (run.queue_id == plan.queue_id || run.topic != SCHEDULE_TOPIC)
                    && run.ordered == plan.ordered =>
            {
                run.calls += 1;
                run.sizes.join(&sizes);
            }
            other => {
                let next = StoredMessages {
                    topic: &plan.topic,
                    queue_id: plan.queue_id,
                    calls: 1,
                    ordered: plan.ordered,
                    sizes,
                };
                if let Some(done) = other.replace(next) {
                    counted.count_messages(&broker.stats, &done);
                }
            }
        }
    }
    if let Some(done) = run {
        counted.count_messages(&broker.stats, &done);
    }
}

/// The answer to a send whose messages are all stored, and the end of the last one in the log.
fn stored(
    broker: &Broker,
    id: RequestId,
    plan: &Plan<'_>,
    outcomes: &[AppendOutcome],
) -> Result<(Stored, i64), AppendError> {
    let host = broker.identity.store_host;
    let id_of = |result: &AppendResult| OffsetId {
        host,
        physical_offset: result.physical_offset.get(),
    };
    let mut results = outcomes.iter();
    let first = match results.next() {
        Some(Ok(result)) => result,
        Some(Err(error)) => return Err(error.clone()),
        None => return Err(AppendError::Closed),
    };
    let mut end = first.end();
    let message_ids = if outcomes.len() == 1 {
        MessageIds::One(id_of(first))
    } else {
        let mut text = String::with_capacity(outcomes.len() * (MAX_ID_LEN + 1));
        let mut buffer = [0; MAX_ID_LEN];
        text.push_str(id_of(first).write(&mut buffer));
        for outcome in results {
            let result = outcome.as_ref().map_err(Clone::clone)?;
            end = result.end();
            text.push(',');
            text.push_str(id_of(result).write(&mut buffer));
        }
        MessageIds::Many(text)
    };
    let recall_handle = plan.due_ms.and_then(|due_ms| {
        let properties = Properties::new(plan.header.properties.unwrap_or_default());
        RecallHandle::text(plan.header.topic, &broker.identity.name, due_ms, properties)
    });
    Ok((
        Stored {
            id,
            queue_id: plan.answered_queue_id,
            recall_handle,
            queue_offset: first.queue_offset.get(),
            message_ids,
            placements: None,
        },
        end.get(),
    ))
}

impl Stored {
    /// Answers each repeat as its first copy was answered. Returns the end of the last of all records in the log.
    #[cold]
    fn name_first_copies<'s>(
        &mut self,
        broker: &Broker,
        outcomes: &[AppendOutcome],
        skip_of: impl Fn(usize) -> Option<&'s Skip>,
    ) -> i64 {
        let mut ids = Vec::new();
        let mut placements = Vec::new();
        let mut end = 0;
        for (index, place) in outcomes.iter().flatten().enumerate() {
            let mut id = OffsetId {
                host: broker.identity.store_host,
                physical_offset: place.physical_offset.get(),
            };
            let mut placement = Placement {
                queue_id: self.queue_id,
                queue_offset: place.queue_offset.get(),
                first_key: None,
            };
            if let Some(Skip::Repeat(first)) = skip_of(index) {
                id = first.id;
                placement.queue_id = first.queue_id;
                placement.first_key = Some(&first.unique_key);
            }
            ids.push(id.to_string());
            placements.push(placement.to_string());
            end = end.max(place.end().get());
        }
        if let Some(Skip::Repeat(first)) = skip_of(0) {
            self.queue_id = first.queue_id;
            self.recall_handle = first.recall_handle.clone().filter(|_| outcomes.len() == 1);
        }
        self.message_ids = MessageIds::Many(ids.join(","));
        self.placements = Some(placements.join(","));
        end
    }
}

/// How sends of this broker are answered.
struct Replying<'r> {
    config: &'r BrokerConfig,
}

impl Replying<'_> {
    fn stored(
        &self,
        stored: &Stored,
        code: i32,
        answer: impl FnOnce(RequestId, i32, &SendAnswer<'_>),
    ) {
        let mut buffer = [0; MAX_ID_LEN];
        let msg_id = match &stored.message_ids {
            MessageIds::One(id) => id.write(&mut buffer),
            MessageIds::Many(text) => text,
        };
        let header = SendMessageAnswer {
            msg_id,
            queue_id: stored.queue_id,
            queue_offset: stored.queue_offset,
            recall_handle: stored.recall_handle.as_deref(),
            msg_region: Some(&self.config.broker.region_id),
            trace_on: Some(self.config.broker.trace_on),
        };
        let header = SendAnswer {
            stored: header,
            placements: stored.placements.as_deref(),
        };
        answer(stored.id, code, &header);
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
    /// Each with its code if all is done in time.
    all: Vec<(i32, Stored)>,
    /// End of the last of them in the log.
    end: i64,
    awaited: Awaited,
}

impl WaitingAnswers {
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
                self.answer(&log.config(), waited)
            });
    }

    fn answer(mut self, config: &BrokerConfig, waited: Waited) {
        let replying = Replying { config };
        for (code, stored) in &self.all {
            match &waited {
                // That there is no slave matters more than a slow disk.
                Ok(late) => replying.stored(
                    stored,
                    if *code == response::SUCCESS {
                        *late
                    } else {
                        *code
                    },
                    |id, code, header| {
                        self.deferred.answer_head(id, code, None, Some(header), &[]);
                    },
                ),
                Err(refusal) => self
                    .deferred
                    .answer(stored.id, replying.refusal(stored.id, refusal)),
            }
        }
        self.deferred.send();
    }
}
