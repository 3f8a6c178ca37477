//! Ordered consumption (`ConsumeMessageOrderlyService` of RocketMQ 4.9.8).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::OwnedSemaphorePermit;

use super::lease::Lease;
use super::queue::AssignedQueue;
use super::send_back::{SendBack, skips_in_broadcast};
use crate::consumer::handler::Handler;
use crate::consumer::health::STALLED_AFTER_FAILURES;
use crate::consumer::membership::Membership;
use crate::consumer::outcome::Outcome;
use crate::consumer::settings::MIN_PERIOD;
use crate::consumer::status::ConsumerPart;
use crate::error::Error;
use crate::message::delivery::Delivery;
use crate::system::clock::now_ms;

/// Ends when the queue starts to drain. A handler call in progress is not interrupted.
pub(super) async fn consume_in_order(queue: Arc<AssignedQueue>, handler: Arc<Handler>) {
    let Membership {
        settings,
        stats,
        health,
        ..
    } = &*queue.membership;
    let mut stall_indicator = None;
    // The outer `None` means that the queue is draining. The inner `None` means that its lock is lost.
    while let Some(Some(permit)) = queue
        .draining
        .run_until_cancelled(wait_until_ready(&queue, &handler))
        .await
    {
        let mut batch = queue.take(settings.handler_batch);
        if batch.is_empty() {
            continue;
        }
        queue.last_consume_ms.store(now_ms(), Ordering::Relaxed);
        let handled = handler.call(&queue.queue, &batch).await;
        drop(permit);
        // The messages behind a failed one come again after it, whatever their own outcomes are.
        let is_done = |index: &usize| handled.outcomes.get(*index) == Outcome::Done;
        let done = (0..batch.len()).take_while(is_done).count();
        let mut unfinished = batch.split_off(done).into_iter();
        if done > 0 {
            stall_indicator = None;
            stats.record_consumed(&queue.queue.topic, done, handled.elapsed * done as u32);
            queue.finish(batch.iter().map(Delivery::queue_offset));
        }
        let Some(mut delivery) = unfinished.next() else {
            continue;
        };
        queue.put_back(unfinished.collect());
        let (offset, outcome) = (delivery.queue_offset(), handled.outcomes.get(done));
        stats.record_failure(&queue.queue.topic, handled.elapsed);
        if try_give_up(&queue.membership, &delivery, outcome).await {
            stall_indicator = None;
            queue.finish([offset]);
            continue;
        }
        delivery.record_local_failure();
        if delivery.local_retries >= STALLED_AFTER_FAILURES {
            let reason = format!(
                "its handler has failed {} times: {}",
                delivery.local_retries,
                delivery.last_error().unwrap_or("it gave no reason")
            );
            let stalled_queue = (*queue.queue).clone();
            let indicator = stall_indicator.get_or_insert_with(|| {
                health.indicator(ConsumerPart::Queue(stalled_queue.clone()))
            });
            indicator.report_failure(&Error::Stalled {
                queue: stalled_queue,
                offset,
                reason,
            });
        }
        queue.put_back(vec![delivery]);
        let pause = outcome
            .chosen_delay()
            .unwrap_or(settings.suspend_time)
            .max(MIN_PERIOD);
        queue
            .draining
            .run_until_cancelled(tokio::time::sleep(pause))
            .await;
    }
}

/// Waits for a message, a handler permit and a valid lock on the queue. `None` if the lock is lost.
async fn wait_until_ready(
    queue: &AssignedQueue,
    handler: &Handler,
) -> Option<OwnedSemaphorePermit> {
    queue.wait_for_messages().await;
    loop {
        let permit = handler.acquire_permit().await;
        // A broadcast or manually assigned queue has no lease, and needs none.
        if queue.lease.as_ref().is_none_or(Lease::is_owner) {
            return Some(permit);
        }
        // Free the permit for other queues while waiting for the lock's renewal.
        drop(permit);
        if !queue.lease.as_ref()?.confirm_owner().await {
            return None;
        }
    }
}

/// Makes a message a dead letter if it is rejected or has failed too often. Returns whether the queue may move past the
/// message.
async fn try_give_up(membership: &Membership, delivery: &Delivery, outcome: Outcome) -> bool {
    if membership.settings.broadcast {
        return skips_in_broadcast(membership, delivery, outcome);
    }
    if outcome != Outcome::Reject
        && !membership
            .settings
            .is_out_of_retries(delivery.attempts_used())
    {
        return false;
    }
    let result = SendBack::of(membership).dead_letter(delivery).await;
    if let Err(error) = &result {
        tracing::warn!(id = delivery.id(), %error, "a message cannot be put into the dead-letter topic");
    }
    result.is_ok()
}
