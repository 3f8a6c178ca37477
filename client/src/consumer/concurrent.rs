//! Concurrent consumption: many handlers run at the same time, and failed messages are sent back to the broker
//! (`ConsumeMessageConcurrentlyService` of RocketMQ 4.9.8).

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;

use futures_util::FutureExt;
use minimq_protocol::body::{ConsumeMessageDirectlyResult, ConsumeMessageResult, MessageQueue};
use tokio::time::Instant;
use tracing::Instrument;

use super::engine::{Engine, Handler};
use super::outcome::{Outcome, Outcomes};
use super::queue::AssignedQueue;
use super::watched::Watched;
use crate::Delivery;
use crate::clock::now_ms;
use crate::hooks::HandlerEnd;
use crate::panics::panic_text;

/// If a failed message could not be sent back, its handler is called again after this time.
const RETRY_HERE: Duration = Duration::from_secs(5);

/// For how many calls of the handler messages are taken at a time.
const AT_ONCE: usize = 32;
/// If a handler blocks its thread for longer than this, each call gets its own task, so that all threads are used.
/// After `SPREAD` the handler is measured again.
const QUICK: Duration = Duration::from_micros(100);
const SPREAD: Duration = Duration::from_millis(100);

/// Calls handlers with the messages of a queue until the queue is released. Handlers that are running then continue.
pub(super) async fn work(engine: Arc<Engine>, queue: Arc<AssignedQueue>, handler: Handler) {
    let dispatching = dispatch(&engine, &queue, &handler);
    queue.dropped.run_until_cancelled(dispatching).await;
}

/// Starts each call of the handler in this task. A call that has to wait continues in its own task.
async fn dispatch(engine: &Arc<Engine>, queue: &Arc<AssignedQueue>, handler: &Handler) {
    let size = engine.settings.handler_batch;
    let mut spread_until: Option<Instant> = None;
    let mut finished = Finished::default();
    loop {
        let taken = queue.messages.lock().take(size.saturating_mul(AT_ONCE));
        if taken.is_empty() {
            queue.arrived.notified().await;
            continue;
        }
        let mut taken = taken.into_iter();
        loop {
            let batch: Vec<_> = taken.by_ref().take(size).collect();
            if batch.is_empty() {
                break;
            }
            let permit = match engine.permits.clone().try_acquire_owned() {
                Ok(permit) => permit,
                Err(_) => {
                    finished.tell(engine, queue);
                    // The semaphore is never closed.
                    match engine.permits.clone().acquire_owned().await {
                        Ok(permit) => permit,
                        Err(_) => return,
                    }
                }
            };
            let run = Run {
                engine: engine.clone(),
                queue: queue.clone(),
                handler: handler.clone(),
            };
            let mut consuming = Box::pin(run.consume(batch));
            let begun = Instant::now();
            if spread_until.is_none_or(|until| until <= begun) {
                let ended = poll_fn(|cx| Poll::Ready(consuming.as_mut().poll(cx))).await;
                spread_until = (begun.elapsed() > QUICK).then(|| begun + SPREAD);
                match ended {
                    Poll::Ready(None) => continue,
                    Poll::Ready(Some(ended)) => {
                        finished.add(ended);
                        continue;
                    }
                    Poll::Pending => {}
                }
            }
            let (engine, queue) = (engine.clone(), queue.clone());
            queue.clone().spawn(async move {
                if let Some(ended) = consuming.await {
                    let mut finished = Finished::default();
                    finished.add(ended);
                    finished.tell(&engine, &queue);
                }
                drop(permit);
            });
        }
        finished.tell(engine, queue);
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
    fn add(&mut self, ended: Ended) {
        self.took += ended.took * u32::try_from(ended.batch.len()).unwrap_or(u32::MAX);
        self.offsets
            .extend(ended.batch.iter().map(|(offset, _)| offset));
    }

    fn tell(&mut self, engine: &Engine, queue: &AssignedQueue) {
        if self.offsets.is_empty() {
            return;
        }
        let took = std::mem::take(&mut self.took);
        engine
            .stats
            .consumed(&queue.queue.topic, [self.offsets.len(), 0], took);
        queue.finish_all(self.offsets.drain(..));
    }
}

/// The handler has ended and consumed all its messages.
struct Ended {
    batch: Vec<(i64, Delivery)>,
    took: Duration,
}

/// A call of the handler.
struct Run {
    engine: Arc<Engine>,
    queue: Arc<AssignedQueue>,
    handler: Handler,
}

impl Run {
    /// Calls the handler. If not all messages were consumed, this also sends back the others.
    async fn consume(self, batch: Vec<(i64, Delivery)>) -> Option<Ended> {
        let Self {
            engine,
            queue,
            handler,
        } = &self;
        if queue.dropped.is_cancelled() {
            return None;
        }
        queue.last_consume_ms.store(now_ms(), Ordering::Relaxed);
        let deliveries = Vec::from_iter(batch.iter().map(|(_, one)| one.clone()));
        let (outcomes, end, took) = call(engine, &queue.queue, handler, deliveries).await;
        if end == HandlerEnd::Done {
            return Some(Ended { batch, took });
        }
        settle(engine, queue, batch, &outcomes, took).await;
        None
    }
}

/// Calls the hooks and the handler, within its time. Also returns how long that took.
pub(super) async fn call(
    engine: &Engine,
    queue: &MessageQueue,
    handler: &Handler,
    deliveries: Vec<Delivery>,
) -> (Outcomes, HandlerEnd, Duration) {
    let begun = Instant::now();
    let failures = Vec::from_iter(deliveries.iter().map(|one| one.failure.clone()));
    let watched = Watched::begin(engine, queue, &deliveries);
    let time = engine.settings.handler_timeout;
    let explain = |why: String| failures.iter().for_each(|one| one.set(&why));
    let running = run(handler, deliveries).instrument(watched.span());
    let (outcomes, end) = match tokio::time::timeout(time, running).await {
        Ok(Ok(outcomes)) => {
            let done = (0..failures.len()).all(|index| outcomes.of(index) == Outcome::Done);
            let end = if done {
                HandlerEnd::Done
            } else {
                HandlerEnd::Failed
            };
            (outcomes, end)
        }
        Ok(Err(panic)) => {
            tracing::error!(%queue, group = engine.group, %panic, "the handler panicked; the message is delivered again");
            explain(format!("the handler panicked: {panic}"));
            (Outcomes::All(Outcome::Retry), HandlerEnd::Panicked)
        }
        Err(_) => {
            tracing::warn!(%queue, group = engine.group, "the handler took longer than {time:?} and was stopped; the message is delivered again");
            explain(format!("the handler took longer than {time:?}"));
            (Outcomes::All(Outcome::Retry), HandlerEnd::TimedOut)
        }
    };
    watched.end(end);
    let took = begun.elapsed();
    engine.stats.totals.handler_took(took);
    (outcomes, end, took)
}

/// Calls a handler. A panic is returned as its text.
async fn run(handler: &Handler, deliveries: Vec<Delivery>) -> Result<Outcomes, String> {
    // The handler is called inside of the future, so that a panic before its first await is caught too.
    let running = AssertUnwindSafe(async { handler(deliveries).await });
    running
        .catch_unwind()
        .await
        .map_err(|panic| panic_text(&*panic))
}

/// Marks consumed messages as finished and sends back the others.
async fn settle(
    engine: &Arc<Engine>,
    queue: &Arc<AssignedQueue>,
    batch: Vec<(i64, Delivery)>,
    outcomes: &Outcomes,
    took: Duration,
) {
    let topic = &queue.queue.topic;
    for (index, (offset, mut delivery)) in batch.into_iter().enumerate() {
        let outcome = outcomes.of(index);
        let done = outcome == Outcome::Done;
        engine
            .stats
            .consumed(topic, [usize::from(done), usize::from(!done)], took);
        // The queue was released meanwhile. Its new owner gets the message again.
        if queue.dropped.is_cancelled() && !done {
            continue;
        }
        let Some(level) = outcome.level() else {
            queue.finish(offset);
            continue;
        };
        if engine.settings.broadcast {
            tracing::warn!(
                id = delivery.id(),
                "a broadcast message that failed is not delivered again"
            );
            queue.finish(offset);
            continue;
        }
        let (sent, pause) = match outcome.delay() {
            Some(delay) => (
                engine.send_back_for(&delivery, delay).await,
                delay.max(RETRY_HERE),
            ),
            None => (engine.send_back(&delivery, level).await, RETRY_HERE),
        };
        match sent {
            Ok(()) => queue.finish(offset),
            Err(error) => {
                tracing::warn!(id = delivery.id(), %error, "a message cannot be sent back; it is tried again here in {pause:?}");
                delivery.failed_here();
                let state = queue.clone();
                let dropped = queue.dropped.clone();
                queue.spawn(async move {
                    let later = async {
                        tokio::time::sleep(pause).await;
                        state.messages.lock().put_back(vec![(offset, delivery)]);
                        state.arrived.notify_one();
                    };
                    dropped.run_until_cancelled(later).await;
                });
            }
        }
    }
}

/// Calls the handler with one message that does not belong to a queue, on behalf of a tool.
pub(super) async fn once(handler: &Handler, delivery: Delivery) -> ConsumeMessageDirectlyResult {
    let begun = Instant::now();
    let (result, remark) = match run(handler, vec![delivery]).await {
        Ok(outcomes) if outcomes.of(0) == Outcome::Done => (ConsumeMessageResult::Success, None),
        Ok(_) => (ConsumeMessageResult::Later, None),
        Err(panic) => (ConsumeMessageResult::ThrowException, Some(panic)),
    };
    ConsumeMessageDirectlyResult {
        auto_commit: true,
        consume_result: Some(result),
        order: false,
        remark,
        spent_time_mills: i64::try_from(begun.elapsed().as_millis()).unwrap_or(i64::MAX),
    }
}
