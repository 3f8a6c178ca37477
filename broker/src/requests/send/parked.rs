//! Parks a send whose topic's deduplication window is still being loaded, or whose connection has an unfinished request
//! for that topic. A parked send does not block the connection's other topics.

use std::sync::Arc;

use minimq_remoting::{Answers, Connection};
use tokio::time::Instant;

use crate::base::{Refusal, spawn};
use crate::config::BrokerConfig;
use crate::log::DurabilityWait;
use crate::produce::{Plan, SendMessage};
use crate::requests::context::{PendingQueues, SendRequest, StoreBuffers, reserve_request_bytes};
use crate::services::Broker;
use crate::statistics::ReadTimer;

use super::acknowledge::{PendingAcks, StoredSend, refusal_answer};
use super::batch::Batch;

#[cold]
pub(super) fn park(
    broker: &Arc<Broker>,
    pending_queues: &mut PendingQueues,
    request: &SendRequest,
    plan: &Plan<'_>,
    answers: &mut Answers<'_>,
) {
    let id = request.id();
    // Attribute the answer to this request code in the latency metrics.
    answers.answers_to(request.code());
    let reserved = request
        .to_command()
        .ok_or_else(|| Refusal::error("the send cannot be kept waiting: try again"))
        .and_then(|command| {
            Ok((
                reserve_request_bytes(broker, &command)?,
                SendRequest::Parsed(command),
            ))
        });
    let (memory_reservation, request) = match reserved {
        Ok(reserved) => reserved,
        Err(refusal) => return answers.answer(id, refusal.to_answer(id)),
    };
    // Mark the request as in flight, so that a shutdown keeps the connection open for its answer.
    let mut deferred = answers.deferred();
    deferred.promise(id);
    let connection = answers.connection().clone();
    let ticket = pending_queues.enqueue_send(plan.header.topic);
    if plan.dedup_rule.is_some() {
        broker.sends.dedup.request_window(plan.header.topic);
    }
    let created_topic = plan.created_topic;
    let broker = broker.clone();
    spawn(async move {
        let message = request.message().map_err(Refusal::from);
        if let Ok(message) = &message {
            let window_loaded = broker.sends.dedup.wait_for_window(message.header.topic);
            broker.stopping.run_until_cancelled(window_loaded).await;
        }
        // Wait for the connection's earlier requests for this topic.
        ticket.wait().await;
        let config = broker.config.to_arc();
        let durability = broker.log.required_wait(&config, Instant::now());
        match store(
            &broker,
            &config,
            &connection,
            &request,
            message,
            created_topic,
            durability,
        )
        .await
        {
            Ok(stored) => {
                let ack_condition = stored.confirmation.wait;
                let mut pending = PendingAcks::new(deferred, durability);
                pending.push(stored);
                pending.answer_after(ack_condition, &broker);
            }
            Err(refusal) => {
                deferred.answer(id, refusal_answer(&config, id, &refusal));
                deferred.send();
            }
        }
        drop(memory_reservation);
    });
}

/// Stores a parked send as a batch of one. `batch.plan` validates it again, because its topic may have changed while it
/// waited. Its rate quotas were charged before it was parked.
async fn store(
    broker: &Broker,
    config: &BrokerConfig,
    connection: &Connection,
    request: &SendRequest,
    message: Result<SendMessage<'_>, Refusal>,
    created_topic: bool,
    durability: DurabilityWait,
) -> Result<StoredSend, Refusal> {
    let (mut buffers, mut timer) = (StoreBuffers::default(), ReadTimer::default());
    let mut batch = Batch::new(broker, config, connection.peer(), &mut buffers);
    let mut plan = batch.plan(message?)?;
    plan.created_topic |= created_topic;
    batch.push(request, plan);
    batch.store(connection, &mut timer, Instant::now()).await;
    // Appending does not wake the threads that flush the log and build the consume queues, so wake them here.
    broker.store.log_store().tell_followers();
    let (_, result) = batch.results(durability).next().expect("a send was pushed");
    result
}
