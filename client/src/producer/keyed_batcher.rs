//! Implements `Producer::send_in_group_batched` and `send_keyed_batched`. To keep the order of each message group or
//! key, every queue has a local buffer of unsent messages (`PendingQueue`), and a task that sends them with at most one
//! batch in flight.

use std::collections::HashSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dashmap::DashMap;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::message::id::MAX_ID_LEN;
use minimq_protocol::name;
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::batch::estimated_size;
use super::batching::Batching;
use super::open_batches::BatchResult;
use super::pending_queues::{PendingQueue, PendingQueues, SendWaiter};
use super::send::{MIN_REMAINING_TIME, acquire_within};
use super::shared::ProducerState;
use super::stopped_keys::StoppedKeys;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::outgoing::{OrderKey, Outgoing, SendTarget};
use crate::receipt::SendReceipt;

impl PendingQueues {
    pub(super) fn new(batching: Batching, max_in_flight: usize) -> Self {
        let capacity = batching.max_messages.saturating_mul(2).max(max_in_flight);
        Self {
            batching,
            admission_locks: DashMap::new(),
            capacity: Arc::new(Semaphore::new(capacity.min(Semaphore::MAX_PERMITS))),
            by_queue: Mutex::default(),
            stopped_keys: StoppedKeys::default(),
        }
    }
}

impl SendWaiter {
    /// The time until the deadline, or `None` if too little is left to send the message and get an answer.
    fn time_left(&self, now: Instant) -> Option<Duration> {
        let left = self.deadline.saturating_duration_since(now);
        (left > MIN_REMAINING_TIME).then_some(left)
    }
}

impl PendingQueue {
    fn has_full_batch(&self, batching: Batching) -> bool {
        self.waiting.len() >= batching.max_messages || self.bytes >= batching.max_bytes
    }

    fn has_backlog(&self, batching: Batching) -> bool {
        let count = self.waiting.len();
        count > batching.max_messages || count > 1 && self.bytes > batching.max_bytes
    }

    /// Messages with too little time left get a batch of their own, so that their timeout does not fail the others.
    fn take_batch(
        &mut self,
        batching: Batching,
        limits: Batching,
    ) -> (Vec<Message>, Vec<SendWaiter>) {
        let (mut messages, mut waiters, mut bytes) = (Vec::<Message>::new(), Vec::new(), 0);
        let now = Instant::now();
        let is_late = |waiter: &SendWaiter| waiter.time_left(now).is_none();
        // A message that fills an ordinary batch goes alone, so that it is compressed.
        let may_join = |message: &Message| {
            message.may_be_batched() && estimated_size(message) < batching.max_bytes
        };
        while let Some((message, waiter)) = self.waiting.pop_front_if(|(next, next_waiter)| {
            messages.first().is_none_or(|first| {
                may_join(first)
                    && may_join(next)
                    && is_late(&waiters[0]) == is_late(next_waiter)
                    && messages.len() < limits.max_messages
                    && bytes + estimated_size(next) <= limits.max_bytes
            })
        }) {
            bytes += estimated_size(&message);
            messages.push(message);
            waiters.push(waiter);
        }
        self.bytes -= bytes;
        (messages, waiters)
    }
}

pub(super) async fn send(
    shared: &Arc<ProducerState>,
    key: OrderKey<'_>,
    message: Message,
) -> Result<SendReceipt> {
    let receipt = enqueue(shared, key, message).await?;
    receipt.await.unwrap_or(Err(Error::Closed))
}

async fn enqueue(
    shared: &Arc<ProducerState>,
    key: OrderKey<'_>,
    mut message: Message,
) -> Result<oneshot::Receiver<Result<SendReceipt>>> {
    let pending_queues = &shared.pending_queues;
    let topic = shared.core.add_namespace(&message.topic);
    let deadline = pending_queues.batching.deadline(shared.settings.timeout);
    let body = message.body().clone();
    let admission_lock = pending_queues
        .admission_locks
        .entry(topic.clone())
        .or_default()
        .clone();
    let (result_sender, receipt) = oneshot::channel();
    // The guard and the future outlive a failure, so that the next send gets the lock only once the key has stopped.
    let mut admission = None;
    let mut enqueue = pin!(async {
        // This fair lock keeps a topic's sends in order while they wait for a route or for capacity.
        // Without `unconstrained`, a task that has used up tokio's cooperative budget would yield before it queues for
        // the lock, and a later send could overtake it.
        admission = Some(unconstrained(admission_lock.lock()).await);
        // Validate here, so that an invalid message does not fail its whole batch.
        prepare(shared, &topic, &mut message)?;
        let queue = shared.queue_of_key(&topic, key).await?;
        let Ok(permit) = pending_queues.capacity.clone().acquire_owned().await else {
            return Err(Error::Closed);
        };
        let mut by_queue = pending_queues.by_queue.lock();
        if shared.stopping.is_cancelled() {
            return Err(Error::Closed);
        }
        pending_queues
            .stopped_keys
            .admit(&topic, key.text(), &body)?;
        let pending = by_queue.entry(queue).or_insert_with_key(|queue| {
            shared.batch_tasks.spawn_on(
                run_batch_sender(shared.clone(), queue.clone()),
                &shared.core.runtime,
            );
            PendingQueue::default()
        });
        pending.bytes += estimated_size(&message);
        pending.waiting.push_back((
            message,
            SendWaiter {
                key: key.text().to_owned(),
                body: body.clone(),
                enqueued_at: Instant::now(),
                deadline,
                result_sender,
                _permit: permit,
            },
        ));
        if pending.has_full_batch(pending_queues.batching) {
            pending.batch_ready.notify_one();
        }
        Ok(())
    });
    let timeout_text =
        || "there was no route, or no batch was sent to make room for another message".to_owned();
    // `acquire_within` serves only as a timeout here.
    let enqueued = acquire_within(
        async { Ok(enqueue.as_mut().await) },
        shared.settings.timeout,
        timeout_text,
    );
    enqueued.await.flatten().inspect_err(|error| {
        let stopped_keys = &pending_queues.stopped_keys;
        stopped_keys.stop_at_refused(&topic, key.text(), &body, error);
    })?;
    Ok(receipt)
}

fn prepare(shared: &ProducerState, topic: &str, message: &mut Message) -> Result<()> {
    shared.add_producer_properties(message);
    message.check(shared.settings.max_message_size)?;
    // Encode the properties only to check their length. The unique id is not assigned yet, so use the longest possible
    // placeholder.
    message.properties(&"0".repeat(MAX_ID_LEN))?;
    name::check_topic(topic)?;
    Ok(name::check_send_allowed(topic)?)
}

/// Sends the batches of one queue, one after another. Ends when the pending queue is empty.
async fn run_batch_sender(shared: Arc<ProducerState>, queue: MessageQueue) {
    let PendingQueues {
        batching,
        by_queue: pending_by_queue,
        ..
    } = &shared.pending_queues;
    let mut guard = RemoveOnDrop {
        shared: &shared,
        queue: Some(&queue),
    };
    loop {
        let limits = next_limits(&shared, &queue).await;
        // `Ok` is a batch to send now. `Err` holds what to wait for: the remaining linger time, or the signal that a
        // batch is full.
        let next = {
            let mut by_queue = pending_by_queue.lock();
            let pending = by_queue
                .get_mut(&queue)
                .expect("only this task removes its pending queue");
            let Some((_, first)) = pending.waiting.front() else {
                by_queue.remove(&queue);
                // Disarm the guard, because a later send may add a new pending queue.
                guard.queue = None;
                return;
            };
            let remaining = batching.linger.saturating_sub(first.enqueued_at.elapsed());
            match remaining.is_zero()
                || pending.has_full_batch(*batching)
                || shared.stopping.is_cancelled()
            {
                true => Ok(pending.take_batch(*batching, limits)),
                false => Err((remaining, pending.batch_ready.clone())),
            }
        };
        match next {
            Ok((messages, waiters)) => send_batch(&shared, &queue, messages, waiters).await,
            Err((remaining, batch_ready)) => {
                _ = tokio::time::timeout(
                    remaining,
                    shared.stopping.run_until_cancelled(batch_ready.notified()),
                )
                .await
            }
        }
    }
}

/// The limits of a queue's next batch. A queue gets one batch in a round of syncs, so a backlog needs large ones.
async fn next_limits(shared: &ProducerState, queue: &MessageQueue) -> Batching {
    let PendingQueues {
        batching, by_queue, ..
    } = &shared.pending_queues;
    if !by_queue
        .lock()
        .get(queue)
        .is_some_and(|pending| pending.has_backlog(*batching))
    {
        return *batching;
    }
    match shared
        .large_batch_limit(queue, shared.settings.timeout / 3)
        .await
    {
        Some(max_bytes) if max_bytes >= batching.max_bytes => Batching {
            max_bytes,
            max_messages: usize::MAX,
            ..*batching
        },
        _ => *batching,
    }
}

/// Removes the pending queue if its task is dropped, which fails the waiting sends.
struct RemoveOnDrop<'e> {
    shared: &'e ProducerState,
    queue: Option<&'e MessageQueue>,
}

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(queue) = self.queue {
            self.shared.pending_queues.by_queue.lock().remove(queue);
        }
    }
}

async fn send_batch(
    shared: &ProducerState,
    queue: &MessageQueue,
    mut messages: Vec<Message>,
    waiters: Vec<SendWaiter>,
) {
    let outgoing = match messages.len() {
        1 => Outgoing::single(shared, messages.remove(0)),
        _ => Outgoing::batch(shared, messages),
    };
    let timeout = shared.settings.timeout;
    let sending = async {
        // No other send can overtake this one meanwhile, because this task makes them all.
        let outgoing = shared.compress_off_thread(outgoing?).await;
        // The first message is the oldest, so it has the earliest deadline.
        let time_left = waiters[0]
            .time_left(Instant::now())
            .ok_or_else(|| Error::Timeout {
                what: format!("the earlier batches for {queue} were not answered"),
                after: timeout,
            })?;
        shared
            .send_within(&outgoing, SendTarget::Queue(queue), time_left.min(timeout))
            .await
    };
    let sent = sending.await;
    if let Err(error) = &sent {
        stop_keys(shared, queue, &waiters, error);
    }
    let sent = BatchResult::new(sent, waiters.len());
    for (index, waiter) in waiters.into_iter().enumerate() {
        // The caller may have stopped waiting.
        let _ = waiter.result_sender.send(sent.of_message(index));
    }
}

/// Stops the keys of a failed batch, and fails their unsent messages. Sending those would break their key's order.
fn stop_keys(shared: &ProducerState, queue: &MessageQueue, failed: &[SendWaiter], error: &Error) {
    let mut by_queue = shared.pending_queues.by_queue.lock();
    let mut keys = HashSet::new();
    for waiter in failed {
        if keys.insert(&*waiter.key) {
            let stopped_keys = &shared.pending_queues.stopped_keys;
            stopped_keys.stop_at_sent(&queue.topic, &waiter.key, &waiter.body, error);
        }
    }
    let Some(pending) = by_queue.get_mut(queue) else {
        return;
    };
    for (message, waiter) in std::mem::take(&mut pending.waiting) {
        if keys.contains(&*waiter.key) {
            pending.bytes -= estimated_size(&message);
            let _ = waiter.result_sender.send(Err(Error::EarlierFailed {
                source: Box::new(error.clone()),
            }));
        } else {
            pending.waiting.push_back((message, waiter));
        }
    }
}
