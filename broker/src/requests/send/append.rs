//! The main path of a send: plan, store, respond. A connection collects the sends that arrive in one read from its
//! socket, so that they share one acquisition of the append lock and are answered together.

use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::name::group_of_retry_topic;
use minimq_remoting::Answers;
use minimq_store::AppendResult;
use tokio::time::Instant;

use crate::base::{Refusal, may_block};
use crate::produce::Plan;
use crate::requests::context::{PendingQueues, SendRequest, Session};
use crate::services::Broker;

use super::batch::{Batch, recycle_list};
use super::quota::QuotaCheck;
use super::respond::SendResponder;

pub(crate) async fn append_collected(
    broker: &Arc<Broker>,
    session: &mut Session,
    answers: &mut Answers<'_>,
) {
    let collected = &mut session.sends;
    wait_until_ready(broker, &mut collected.pending_queues).await;
    let requests = std::mem::take(&mut collected.requests);
    let config = broker.config.to_arc();
    let peer = answers.connection().peer();
    let mut responder = SendResponder {
        broker,
        config: &config,
        answers,
        to_forward: &mut session.forwarded,
        pending_queues: &mut collected.pending_queues,
    };
    if let Some(refusal) = broker.sends.refusal_if_busy(&config) {
        for request in &requests {
            responder.refuse_or_forward(request, &refusal);
        }
        return;
    }

    let mut batch = Batch::new(broker, &config, peer, &mut collected.buffers);
    let quotas = QuotaCheck::new(broker, &mut collected.interrupted);
    plan_all(&requests, quotas, &mut batch, &mut responder);

    let started = Instant::now();
    // `answers_written` in `requests/server.rs` will dispatch the messages to their consume queues.
    collected.pending_dispatch.has_messages = true;
    let connection = responder.answers.connection();
    batch.store(connection, &mut session.timer, started).await;

    responder.respond(&batch, broker.log.required_wait(&config, started));

    batch.recycle();
    collected.requests = recycle_list(requests);
    // Ends the latency stage in which the answers are built.
    session.timer.stage();
}

/// Handles two rare cases before a batch is planned. Their futures are boxed to keep the task of every connection
/// small.
///
/// - Waits for the parked sends that are ready to be stored, so that the new sends need not be parked behind them.
/// - With `quickFailover`, waits briefly for slaves if the store refuses appends.
async fn wait_until_ready(broker: &Broker, pending_queues: &mut PendingQueues) {
    if !pending_queues.is_empty() {
        Box::pin(pending_queues.drain(broker)).await;
    }
    if broker.role.quick_failover && broker.store.log_store().gate().check().is_err() {
        Box::pin(wait_for_slaves(broker)).await;
    }
}

/// With `quickFailover`, a master often lacks slaves for just a moment: any stall lets the slaves' short leases expire,
/// and a newly elected master has no slaves yet. So sends wait for the slaves instead of failing. They stop waiting
/// once the master has been refusing sends for `timings.master_wait`.
async fn wait_for_slaves(broker: &Broker) {
    let Some(since) = broker.slaves.refusing_sends_since() else {
        return;
    };
    while since.elapsed() < broker.timings.master_wait
        && broker.slaves.refusing_sends_since().is_some()
        && !broker.stopping.is_cancelled()
    {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Adds the sends that can be stored now to the batch. The others are refused, forwarded to the master, or parked.
fn plan_all<'b: 'q, 'q>(
    requests: &'b [SendRequest],
    mut quotas: QuotaCheck<'q>,
    batch: &mut Batch<'b>,
    responder: &mut SendResponder<'_, '_>,
) {
    let broker = responder.broker;
    for request in requests {
        let planned = match request.message() {
            Ok(message) if !quotas.admit_or_refuse(request, &message.header, responder.answers) => {
                continue;
            }
            Ok(message) => batch.plan(message),
            // On a slave, "not master" takes precedence over a malformed header.
            Err(error) => batch.check_master().and(Err(error.into())),
        };
        if let Ok(plan) = &planned {
            quotas.charge(plan);
        }
        match planned {
            Ok(plan) if plan.is_dead_letter => match find_existing_dead_letter(broker, &plan) {
                Ok(Some(existing)) => batch.push_already_stored(request, plan, existing),
                Ok(None) => batch.push(request, plan),
                Err(refusal) => responder.refuse_or_forward(request, &refusal),
            },
            // Do not overtake the connection's unfinished requests for this topic.
            Ok(plan) if responder.pending_queues.holds_up(&plan) => responder.park(request, &plan),
            Ok(plan) => batch.push(request, plan),
            Err(refusal) => responder.refuse_or_forward(request, &refusal),
        }
    }
    quotas.finish();
}

/// Returns the location of the dead letter that `plan` would create, if it exists already.
///
/// A consumer asks for the retry of a message with a send-back request. If that request seems to have failed, the
/// consumer sends a copy of the message to the retry topic. If the message has no attempts left, both the request and
/// the copy could create a dead letter.
#[cold]
fn find_existing_dead_letter(
    broker: &Broker,
    plan: &Plan<'_>,
) -> Result<Option<AppendResult>, Refusal> {
    let Some(group) = group_of_retry_topic(plan.header.topic) else {
        return Ok(None);
    };
    may_block(|| {
        broker
            .retries
            .find_letter_for_copy(group, &plan.header, plan.body)
    })
}
