//! Ordered consumption: each queue delivers its next message only after the previous one was consumed
//! (`ConsumeMessageOrderlyService` of RocketMQ 4.9.8).

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use minimq_protocol::body::{ConsumeMessageDirectlyResult, ConsumeMessageResult};
use tokio::time::Instant;
use tracing::Instrument;

use super::engine::{Engine, OrderedHandler};
use super::outcome::OrderedOutcome;
use super::queue::AssignedQueue;
use super::watched::Watched;
use crate::Delivery;
use crate::clock::now_ms;
use crate::hooks::HandlerEnd;
use crate::panics::panic_text;

/// How often to check a queue whose lock has expired.
const WAIT_FOR_LOCK: Duration = Duration::from_millis(100);
/// Limits of the time for which a queue can be suspended.
const REST: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(30));

/// Consumes a queue until it is released. A handler that is running then continues.
pub(super) async fn work(engine: Arc<Engine>, queue: Arc<AssignedQueue>, handler: OrderedHandler) {
    while let Some((offset, delivery)) = next(&engine, &queue).await {
        queue.last_consume_ms.store(now_ms(), Ordering::Relaxed);
        let begun = Instant::now();
        let watched = Watched::begin(&engine, &queue.queue, std::slice::from_ref(&delivery));
        let (outcome, end) = match run(&handler, delivery.clone())
            .instrument(watched.span())
            .await
        {
            Ok(OrderedOutcome::Done) => (OrderedOutcome::Done, HandlerEnd::Done),
            Ok(outcome) => (outcome, HandlerEnd::Failed),
            Err(panic) => {
                tracing::error!(queue = %queue.queue, group = engine.group, %panic, "the handler panicked; the queue is paused");
                delivery.explain(format_args!("the handler panicked: {panic}"));
                (OrderedOutcome::Suspend, HandlerEnd::Panicked)
            }
        };
        watched.end(end);
        engine.stats.totals.handler_took(begun.elapsed());
        let done = usize::from(outcome == OrderedOutcome::Done);
        engine
            .stats
            .consumed(&queue.queue.topic, [done, 1 - done], begun.elapsed());
        let is_rejected = outcome == OrderedOutcome::reject();
        let rest = match outcome {
            OrderedOutcome::Done => {
                queue.finish(offset);
                continue;
            }
            _ if is_rejected => engine.settings.suspend,
            OrderedOutcome::Suspend => engine.settings.suspend,
            OrderedOutcome::SuspendFor(rest) => rest,
        };
        if again(&engine, &queue, (offset, delivery), is_rejected).await {
            let rest = rest.clamp(REST.0, REST.1);
            queue
                .dropped
                .run_until_cancelled(tokio::time::sleep(rest))
                .await;
        }
    }
}

/// Waits until the queue is locked and a handler may run, and returns the next message. `None` if the queue is
/// released.
async fn next(engine: &Engine, queue: &AssignedQueue) -> Option<(i64, Delivery)> {
    let waiting = async {
        loop {
            if !engine.settings.broadcast && !queue.is_locked() {
                tokio::time::sleep(WAIT_FOR_LOCK).await;
                continue;
            }
            if queue.messages.lock().waiting() == 0 {
                queue.arrived.notified().await;
                continue;
            }
            let taken = queue.messages.lock().take(1).into_iter().next();
            if taken.is_some() {
                return taken;
            }
        }
    };
    queue.dropped.run_until_cancelled(waiting).await.flatten()
}

async fn run(handler: &OrderedHandler, delivery: Delivery) -> Result<OrderedOutcome, String> {
    let running = AssertUnwindSafe(async { handler(delivery).await });
    running
        .catch_unwind()
        .await
        .map_err(|panic| panic_text(&*panic))
}

/// Puts a failed message back to the front, or into the dead-letter topic if it is rejected or has failed too often. Returns whether
/// to suspend the queue.
async fn again(
    engine: &Engine,
    queue: &AssignedQueue,
    (offset, mut delivery): (i64, Delivery),
    is_rejected: bool,
) -> bool {
    let is_last = engine
        .settings
        .max_retries
        .is_some_and(|most| delivery.attempts() >= most);
    let ended = match (is_rejected, engine.settings.broadcast) {
        (true, true) => {
            tracing::warn!(
                id = delivery.id(),
                "a broadcast message that is rejected is skipped"
            );
            Some(Ok(()))
        }
        (false, is_broadcast) if is_broadcast || !is_last => None,
        _ => Some(engine.bury(&delivery).await),
    };
    match ended {
        Some(Ok(())) => {
            queue.finish(offset);
            return false;
        }
        Some(Err(error)) => {
            tracing::warn!(id = delivery.id(), %error, "a message cannot be put into the dead-letter topic")
        }
        None => {}
    }
    delivery.failed_here();
    queue.messages.lock().put_back(vec![(offset, delivery)]);
    queue.arrived.notify_one();
    true
}

/// Calls the handler with one message that does not belong to a queue, on behalf of a tool.
pub(super) async fn once(
    handler: &OrderedHandler,
    delivery: Delivery,
) -> ConsumeMessageDirectlyResult {
    let begun = Instant::now();
    let (result, remark) = match run(handler, delivery).await {
        Ok(OrderedOutcome::Done) => (ConsumeMessageResult::Success, None),
        Ok(_) => (ConsumeMessageResult::Later, None),
        Err(panic) => (ConsumeMessageResult::ThrowException, Some(panic)),
    };
    ConsumeMessageDirectlyResult {
        auto_commit: true,
        consume_result: Some(result),
        order: true,
        remark,
        spent_time_mills: i64::try_from(begun.elapsed().as_millis()).unwrap_or(i64::MAX),
    }
}
