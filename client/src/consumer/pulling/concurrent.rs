//! Concurrent consumption (`ConsumeMessageConcurrentlyService` of RocketMQ 4.9.8). Failed messages are sent back to the
//! broker, which redelivers them later.

use std::future::poll_fn;
use std::iter;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use super::queue::AssignedQueue;
use super::send_back::{SendBack, skips_in_broadcast};
use crate::consumer::handler::{Handler, HandlerResult};
use crate::consumer::outcome::{Outcome, backoff};
use crate::consumer::settings::MIN_PERIOD;
use crate::message::delivery::Delivery;
use crate::observing::hooks::HandlerEnd;
use crate::system::clock::now_ms;

/// If a failed message could not be sent back, its handler is called again after this time.
const LOCAL_RETRY_DELAY: Duration = Duration::from_secs(5);

/// One `take` from the queue's buffer gets the messages for at most this many handler calls.
const MAX_CALLS_PER_TAKE: usize = 32;
/// If a handler call that is polled inline blocks the thread for longer than this, each call in the next `SPAWN_PERIOD`
/// gets its own task, so that all threads are used.
const MAX_INLINE_TIME: Duration = Duration::from_micros(100);
const SPAWN_PERIOD: Duration = Duration::from_millis(100);

/// Starts handler calls for the queue's messages. Each call is first polled inline, and moves to its own task only if
/// it has to wait.
///
/// Calls start in offset order. When the queue drains, no new call starts and the started ones finish. The final commit
/// therefore covers every consumed message, and the queue's next owner gets no duplicates.
pub(super) async fn dispatch(queue: Arc<AssignedQueue>, handler: Arc<Handler>) {
    let batch_size = queue.membership.settings.handler_batch;
    let mut spawn_until: Option<Instant> = None;
    let mut finished = FinishedMessages::default();
    let mut calls_per_take = MAX_CALLS_PER_TAKE;
    loop {
        queue.wait_for_messages().await;
        // A message that was taken from the buffer counts as being processed. So wait for a handler permit before
        // taking any.
        let first_permit = handler.acquire_permit().await;
        let free_permits = iter::from_fn(|| handler.permits.clone().try_acquire_owned().ok());
        let mut taken = queue
            .take(batch_size.saturating_mul(calls_per_take))
            .into_iter();
        let mut calls = 0;
        for permit in iter::once(first_permit).chain(free_permits) {
            if taken.len() == 0 || !queue.may_deliver() {
                break;
            }
            calls += 1;
            let batch = taken.by_ref().take(batch_size).collect();
            let mut consuming = Box::pin(consume(queue.clone(), handler.clone(), batch, permit));
            let started = Instant::now();
            if spawn_until.is_none_or(|until| until <= started) {
                let polled = poll_fn(|cx| Poll::Ready(consuming.as_mut().poll(cx))).await;
                spawn_until = (started.elapsed() > MAX_INLINE_TIME).then(|| started + SPAWN_PERIOD);
                if let Poll::Ready(consumed) = polled {
                    finished.add(consumed);
                    continue;
                }
            }
            let task_queue = queue.clone();
            queue.spawn(async move {
                let mut finished = FinishedMessages::default();
                finished.add(consuming.await);
                finished.flush(&task_queue);
            });
        }
        if taken.len() > 0 {
            queue.put_back(taken.collect());
        }
        // While permits are scarce, take few messages, because most would have to be put back.
        calls_per_take = (calls * 2).clamp(1, MAX_CALLS_PER_TAKE);
        finished.flush(&queue);
        tokio::task::yield_now().await;
    }
}

/// Messages that were consumed, but are not yet counted in the statistics or marked as finished in the buffer.
#[derive(Default)]
struct FinishedMessages {
    offsets: Vec<i64>,
    /// The sum of the messages' handler times. A message's time is that of its whole batch.
    elapsed: Duration,
}

impl FinishedMessages {
    fn add(&mut self, consumed: ConsumedBatch) {
        self.elapsed += consumed.elapsed * u32::try_from(consumed.batch.len()).unwrap_or(u32::MAX);
        self.offsets
            .extend(consumed.batch.iter().map(Delivery::queue_offset));
    }

    fn flush(&mut self, queue: &AssignedQueue) {
        if self.offsets.is_empty() {
            return;
        }
        let elapsed = std::mem::take(&mut self.elapsed);
        queue
            .membership
            .stats
            .record_consumed(&queue.queue.topic, self.offsets.len(), elapsed);
        queue.finish(self.offsets.drain(..));
    }
}

/// The result of one handler call. If any message failed, `batch` is empty, because `settle` has already dealt with
/// each message.
#[derive(Default)]
struct ConsumedBatch {
    batch: Vec<Delivery>,
    elapsed: Duration,
}

async fn consume(
    queue: Arc<AssignedQueue>,
    handler: Arc<Handler>,
    batch: Vec<Delivery>,
    permit: OwnedSemaphorePermit,
) -> ConsumedBatch {
    queue.last_consume_ms.store(now_ms(), Ordering::Relaxed);
    let HandlerResult {
        outcomes,
        end,
        elapsed,
    } = handler.call(&queue.queue, &batch).await;
    if end == HandlerEnd::Done {
        return ConsumedBatch { batch, elapsed };
    }
    let settling = async {
        for (index, delivery) in batch.into_iter().enumerate() {
            settle(&queue, delivery, outcomes.get(index), elapsed).await;
        }
    };
    // Release the permit first, so that sending back to a hung broker does not block the handling of other brokers'
    // messages.
    drop(permit);
    Box::pin(settling).await;
    ConsumedBatch::default()
}

/// A failed message is sent back to the broker. If that fails, or if the member broadcasts, it is retried locally.
async fn settle(
    queue: &Arc<AssignedQueue>,
    mut delivery: Delivery,
    outcome: Outcome,
    elapsed: Duration,
) {
    let membership = &queue.membership;
    let offset = delivery.queue_offset();
    if outcome == Outcome::Done {
        membership
            .stats
            .record_consumed(&queue.queue.topic, 1, elapsed);
        return queue.finish([offset]);
    }
    membership.stats.record_failure(&queue.queue.topic, elapsed);
    let pause = if membership.settings.broadcast {
        if skips_in_broadcast(membership, &delivery, outcome) {
            return queue.finish([offset]);
        }
        let delay = outcome
            .chosen_delay()
            .unwrap_or_else(|| backoff(delivery.local_retries));
        delay.max(MIN_PERIOD)
    } else {
        let Err(error) = SendBack::of(membership).failed(&delivery, outcome).await else {
            return queue.finish([offset]);
        };
        let pause = match outcome {
            Outcome::RetryAfter(delay) => delay.max(LOCAL_RETRY_DELAY),
            _ => LOCAL_RETRY_DELAY,
        };
        tracing::warn!(id = delivery.id(), %error, "a message cannot be sent back; it is tried again here in {pause:?}");
        pause
    };
    delivery.record_local_failure();
    let task_queue = queue.clone();
    queue.spawn_until_draining(async move {
        tokio::time::sleep(pause).await;
        task_queue.put_back(vec![delivery]);
    });
}
