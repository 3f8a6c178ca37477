//! Concurrent consumption: many handlers run at the same time, and failed messages are sent back to the broker
//! (`ConsumeMessageConcurrentlyService` of RocketMQ 4.9.8).

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::queue::AssignedQueue;
use super::send_back::SendBack;
use crate::Delivery;
use crate::clock::now_ms;
use crate::consumer::handler::{Handler, HandlerResult};
use crate::consumer::outcome::Outcome;
use crate::hooks::HandlerEnd;

/// If a failed message could not be sent back, its handler is called again after this time.
const RETRY_HERE: Duration = Duration::from_secs(5);

/// For how many calls of the handler messages are taken at a time.
const AT_ONCE: usize = 32;
/// If a handler blocks its thread for longer than this, each call gets its own task, so that all threads are used.
/// After `SPREAD` the handler is measured again.
const QUICK: Duration = Duration::from_micros(100);
const SPREAD: Duration = Duration::from_millis(100);

/// Starts each call of the handler in this task. A call that has to wait continues in its own task.
///
/// Calls start in the order of the offsets, and each one runs to its end during a drain. So the commit after it leaves no consumed
/// message for the next owner.
pub(super) async fn dispatch(queue: Arc<AssignedQueue>, handler: Arc<Handler>) {
    let size = queue.membership.settings.handler_batch;
    let mut spread_until: Option<Instant> = None;
    let mut finished = Finished::default();
    loop {
        let taken = queue.take(size.saturating_mul(AT_ONCE));
        if taken.is_empty() {
            queue.arrived.notified().await;
            continue;
        }
        let mut taken = taken.into_iter();
        while taken.len() > 0 {
            let permit = match handler.permits.clone().try_acquire_owned() {
                Ok(permit) => permit,
                Err(_) => {
                    finished.report(&queue);
                    handler.permit().await
                }
            };
            if queue.draining.is_cancelled() {
                break;
            }
            let batch = taken.by_ref().take(size).collect();
            let mut consuming = Box::pin(consume(queue.clone(), handler.clone(), batch, permit));
            let begun = Instant::now();
            if spread_until.is_none_or(|until| until <= begun) {
                let polled = poll_fn(|cx| Poll::Ready(consuming.as_mut().poll(cx))).await;
                spread_until = (begun.elapsed() > QUICK).then(|| begun + SPREAD);
                if let Poll::Ready(consumed) = polled {
                    finished.add(consumed);
                    continue;
                }
            }
            let own = queue.clone();
            queue.spawn(async move {
                let mut finished = Finished::default();
                finished.add(consuming.await);
                finished.report(&own);
            });
        }
        finished.report(&queue);
        tokio::task::yield_now().await;
    }
}

/// Messages that were consumed and must still be counted and committed.
#[derive(Default)]
struct Finished {
    offsets: Vec<i64>,
    took: Duration,
}

impl Finished {
    fn add(&mut self, consumed: Consumed) {
        self.took += consumed.took * u32::try_from(consumed.batch.len()).unwrap_or(u32::MAX);
        self.offsets
            .extend(consumed.batch.iter().map(Delivery::queue_offset));
    }

    fn report(&mut self, queue: &AssignedQueue) {
        if self.offsets.is_empty() {
            return;
        }
        let took = std::mem::take(&mut self.took);
        queue
            .membership
            .stats
            .record_consumed(&queue.queue.topic, self.offsets.len(), took);
        queue.finish(self.offsets.drain(..));
    }
}

/// The messages of a call in which none has failed.
#[derive(Default)]
struct Consumed {
    batch: Vec<Delivery>,
    took: Duration,
}

async fn consume(
    queue: Arc<AssignedQueue>,
    handler: Arc<Handler>,
    batch: Vec<Delivery>,
    permit: OwnedSemaphorePermit,
) -> Consumed {
    queue.last_consume_ms.store(now_ms(), Ordering::Relaxed);
    let HandlerResult {
        outcomes,
        end,
        elapsed,
    } = handler.call(&queue.queue, &batch).await;
    if end == HandlerEnd::Done {
        return Consumed {
            batch,
            took: elapsed,
        };
    }
    let settling = async {
        for (index, delivery) in batch.into_iter().enumerate() {
            settle(&queue, delivery, outcomes.get(index), elapsed).await;
        }
    };
    // A broker that hangs must not keep the handlers from the other brokers' messages.
    drop(permit);
    Box::pin(settling).await;
    Consumed::default()
}

/// Finishes a message. One that has failed is sent back first.
async fn settle(
    queue: &Arc<AssignedQueue>,
    mut delivery: Delivery,
    outcome: Outcome,
    took: Duration,
) {
    let membership = &queue.membership;
    let offset = delivery.queue_offset();
    let Some(level) = outcome.level() else {
        membership
            .stats
            .record_consumed(&queue.queue.topic, 1, took);
        return queue.finish([offset]);
    };
    membership.stats.record_failure(&queue.queue.topic, took);
    if membership.settings.broadcast {
        tracing::warn!(
            id = delivery.id(),
            "a broadcast message that failed is not delivered again"
        );
        return queue.finish([offset]);
    }
    let sent = match outcome.delay() {
        Some(delay) => SendBack::of(membership).after_delay(&delivery, delay).await,
        None => SendBack::of(membership).at_level(&delivery, level).await,
    };
    let Err(error) = sent else {
        return queue.finish([offset]);
    };
    let pause = outcome.delay().unwrap_or_default().max(RETRY_HERE);
    tracing::warn!(id = delivery.id(), %error, "a message cannot be sent back; it is tried again here in {pause:?}");
    delivery.failed_here();
    let own = queue.clone();
    queue.spawn_until_draining(async move {
        tokio::time::sleep(pause).await;
        own.put_back(vec![delivery]);
    });
}
