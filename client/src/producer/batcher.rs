//! Automatic batching for `Producer::send_batched`. Each message is encoded directly into the open batch of its topic.
//! Its *sender*, the calling task, waits for the result of the whole batch.
//!
//! A message takes this path:
//!
//! 1. `BatchedSend` takes a permit of the semaphore `capacity`, which limits the messages in unsent batches. If none is
//!    free, the sender waits for *room*.
//! 2. `Batcher::put` appends the message to the open batch, and returns a `BatchSlot` on which the sender waits.
//! 3. The batch is closed, usually by `put` at the size or count limit, or by `send_due_batches` after
//!    `Batching::linger`.
//! 4. `dispatch` spawns `send_closed_batch`, which takes an in-flight permit, returns the `capacity` permits, and sends
//!    the batch.
//! 5. `ResultReporter` wakes the senders, and each takes its own receipt from the batch's result.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use minimq_protocol::message::batch::{BATCH_RECORD_OVERHEAD, BatchRecord};
use minimq_protocol::message::id::MAX_ID_LEN;
use minimq_protocol::name;
use parking_lot::Mutex;
use tokio::sync::{AcquireError, Notify, OwnedSemaphorePermit, Semaphore, TryAcquireError};
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, timeout_at};

use super::batching::Batching;
use super::fast_path::{FastSend, PROPERTIES};
use super::open_batches::{
    Batch, BatchOutcome, BatchResult, Batcher, FullBatch, MAX_POOLED_BUFFERS, OpenBatches,
    TopicBatches,
};
use super::send::acquire_within;
use super::shared::ProducerState;
use super::unique_key::UniqueKey;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::outgoing::{Outgoing, SendTarget};
use crate::receipt::SendReceipt;
use crate::system::clock::now_ms;

/// A message's place in its batch.
struct BatchSlot {
    outcome: Arc<BatchOutcome>,
    index: usize,
}

/// Starts the task that sends batches when their linger time is over. The task ends with the producer.
pub(super) fn start(shared: &Arc<ProducerState>) {
    if shared.batcher.is_some() {
        let stopping = shared.stopping.clone();
        let linger_task = stopping.run_until_cancelled_owned(send_due_batches(shared.clone()));
        shared.batch_tasks.spawn(async move {
            linger_task.await;
        });
    }
}

/// Sends the open batches. Later messages are refused.
pub(super) fn flush_and_close(shared: &Arc<ProducerState>) {
    shared.stopping.cancel();
    if let Some(batcher) = &shared.batcher {
        let unsent = {
            let mut open = batcher.open.lock();
            open.closed = true;
            open.take(|_| true)
        };
        batcher.capacity.close();
        unsent.into_iter().for_each(|batch| dispatch(shared, batch));
    }
}

/// The future of one batched send, which does nothing until it is polled. It is written by hand, so that callers can
/// poll it by reference without an allocation.
pub(super) struct BatchedSend<'p> {
    shared: &'p Arc<ProducerState>,
    state: State<'p>,
}

enum State<'p> {
    New(Message),
    Waiting(BatchSlot),
    /// Either sends the message outside any batch, or waits for room and then joins a batch.
    Boxed(BoxFuture<'p, Result<SendReceipt>>),
    Done,
}

impl<'p> BatchedSend<'p> {
    pub(super) fn new(shared: &'p Arc<ProducerState>, message: Message) -> Self {
        Self {
            shared,
            state: State::New(message),
        }
    }

    fn begin(&self, mut message: Message) -> Result<State<'p>> {
        let shared = self.shared;
        shared.add_producer_properties(&mut message);
        let batcher = match &shared.batcher {
            Some(batcher)
                if message.may_be_batched() && !shared.may_need_dedup_routing(&message) =>
            {
                batcher
            }
            _ => return Ok(State::Boxed(Box::pin(FastSend::new(shared, message)))),
        };
        match batcher.capacity.try_acquire() {
            Ok(permit) => {
                // `send_closed_batch` releases the permits of all messages of a batch together.
                permit.forget();
                Ok(State::Waiting(batcher.put(shared, message)?))
            }
            Err(TryAcquireError::Closed) => Err(Error::Closed),
            Err(TryAcquireError::NoPermits) => Ok(State::Boxed(Box::pin(async move {
                let deadline = batcher.batching.deadline(shared.settings.timeout);
                batcher.wait_for_room(shared).await?;
                let slot = batcher.put(shared, message)?;
                // This message has spent part of its timeout waiting for room, so it needs its own deadline. Its batch
                // still gets the whole timeout, because the batch's other messages may not have waited.
                let receipt = timeout_at(deadline, poll_fn(|cx| slot.poll(cx))).await;
                receipt.map_err(|_| Error::Timeout {
                    what: "the message had to wait for room in a batch, and got no answer"
                        .to_owned(),
                    after: shared.settings.timeout,
                })?
            }))),
        }
    }
}

impl Future for BatchedSend<'_> {
    type Output = Result<SendReceipt>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            match &mut self.state {
                State::New(_) => {}
                State::Waiting(slot) => return slot.poll(cx),
                State::Boxed(sending) => {
                    let result = ready!(sending.as_mut().poll(cx));
                    self.state = State::Done;
                    return Poll::Ready(result);
                }
                State::Done => return Poll::Pending,
            }
            if let State::New(message) = std::mem::replace(&mut self.state, State::Done) {
                self.state = self.begin(message)?;
            }
        }
    }
}

impl Batcher {
    pub(super) fn new(batching: Batching, max_in_flight: usize) -> Self {
        let capacity = batching.max_messages.saturating_mul(2).max(max_in_flight);
        Self {
            batching,
            open: Mutex::default(),
            capacity: Semaphore::new(capacity.min(Semaphore::MAX_PERMITS)),
            opened: Notify::new(),
            buffer_pool: Mutex::default(),
        }
    }

    fn recycle_buffer(&self, records: Bytes) {
        if let Ok(mut records) = records.try_into_mut() {
            records.clear();
            let mut pool = self.buffer_pool.lock();
            if pool.len() < MAX_POOLED_BUFFERS {
                pool.push(records);
            }
        }
    }

    async fn wait_for_room(&self, shared: &Arc<ProducerState>) -> Result<()> {
        // Without room, the open batches cannot grow. Send them now instead of letting them linger.
        let unsent = self.open.lock().take(|_| true);
        unsent.into_iter().for_each(|batch| dispatch(shared, batch));
        let timeout_text = || "no batch was sent to make room for another message".to_owned();
        let permit = acquire_within(
            self.capacity.acquire(),
            shared.settings.timeout,
            timeout_text,
        )
        .await?;
        permit.forget();
        Ok(())
    }

    /// The caller must have taken a `capacity` permit, which this function releases on failure.
    fn put(&self, shared: &Arc<ProducerState>, message: Message) -> Result<BatchSlot> {
        let slot = self.validate_and_append(shared, message);
        slot.inspect_err(|_| self.capacity.add_permits(1))
    }

    /// If the message closes any batches, sends them after releasing the lock on `open`.
    fn validate_and_append(
        &self,
        shared: &Arc<ProducerState>,
        message: Message,
    ) -> Result<BatchSlot> {
        // Validate here, so that an invalid message does not fail its whole batch.
        message.check_content(shared.settings.max_message_size)?;
        let key = UniqueKey::new(&shared.core, now_ms());
        PROPERTIES.with_borrow_mut(|properties| {
            properties.clear();
            message.put_properties(properties, key.as_str())?;
            let mut closed = [None, None];
            let slot = self.append(shared, message, key, properties.as_str(), &mut closed);
            let closed = closed.into_iter().flatten();
            closed.for_each(|batch| dispatch(shared, batch));
            slot
        })
    }

    /// `closed` receives up to two batches: the previous batch if the message did not fit into it, and the
    /// message's own batch if that is now full.
    fn append(
        &self,
        shared: &ProducerState,
        message: Message,
        key: UniqueKey,
        properties: &str,
        closed: &mut [Option<FullBatch>; 2],
    ) -> Result<BatchSlot> {
        let Batching {
            max_bytes,
            max_messages,
            linger,
        } = self.batching;
        let len = BATCH_RECORD_OVERHEAD + message.body.len() + properties.len();
        let mut open = self.open.lock();
        if open.closed {
            return Err(Error::Closed);
        }
        let [previous_batch, filled_batch] = closed;
        let topic = open.topic(shared, &message.topic)?;
        if topic
            .open
            .as_ref()
            .is_some_and(|batch| batch.bytes + len > max_bytes)
        {
            *previous_batch = topic.take();
        }
        let batch = topic.open.get_or_insert_with(|| {
            let records = self.buffer_pool.lock().pop().unwrap_or_default();
            Batch::new(linger, records, topic.last_count)
        });
        let slot = batch.put(message, key, properties, len, max_bytes)?;
        if batch.count >= max_messages || batch.bytes >= max_bytes {
            *filled_batch = topic.take();
        } else if !open.is_timer_armed {
            // Wake `send_due_batches`, which has no deadline while no batch is open.
            open.is_timer_armed = true;
            self.opened.notify_one();
        }
        Ok(slot)
    }
}

impl OpenBatches {
    fn topic(&mut self, shared: &ProducerState, name: &str) -> Result<&mut TopicBatches> {
        if !self.topics.contains_key(name) {
            let topic = TopicBatches::new(shared, name)?;
            self.topics.insert(name.to_owned(), topic);
        }
        self.topics.get_mut(name).ok_or(Error::Closed)
    }

    fn take(&mut self, predicate: impl Fn(&Batch) -> bool) -> Vec<FullBatch> {
        let mut closed = Vec::new();
        for topic in self.topics.values_mut() {
            if topic.open.as_ref().is_some_and(&predicate) {
                closed.extend(topic.take());
            }
        }
        closed
    }

    fn earliest_due(&self) -> Option<Instant> {
        let batches = self.topics.values().flat_map(|topic| &topic.open);
        batches.map(|batch| batch.due).min()
    }
}

impl TopicBatches {
    fn new(shared: &ProducerState, topic: &str) -> Result<Self> {
        name::check_topic(topic)?;
        let name = shared.core.add_namespace(topic);
        name::check_send_allowed(&name)?;
        Ok(Self {
            name,
            open: None,
            last_count: 0,
        })
    }

    fn take(&mut self) -> Option<FullBatch> {
        // The batch is empty if its first message could not be encoded.
        let batch = self.open.take().filter(|batch| batch.count > 0)?;
        self.last_count = batch.count;
        Some(FullBatch {
            topic: self.name.clone(),
            batch,
        })
    }
}

impl Batch {
    fn new(linger: Duration, records: BytesMut, expected_count: usize) -> Self {
        let now = Instant::now();
        Self {
            // On overflow, use a deadline that is effectively never reached.
            due: now
                .checked_add(linger)
                .unwrap_or(now + Duration::from_secs(1 << 30)),
            only_message: None,
            records,
            keys: String::with_capacity(expected_count * (MAX_ID_LEN + 1)),
            count: 0,
            bytes: 0,
            outcome: Arc::new(BatchOutcome {
                result: OnceLock::new(),
                wakers: Mutex::new(Vec::with_capacity(expected_count)),
            }),
        }
    }

    /// `len` is the size of the message's record.
    fn put(
        &mut self,
        message: Message,
        key: UniqueKey,
        properties: &str,
        len: usize,
        max_bytes: usize,
    ) -> Result<BatchSlot> {
        // A batch of one is sent as an ordinary request from `only_message`, so a message that fills the batch by
        // itself needs no record.
        if len < max_bytes {
            let record = BatchRecord {
                flag: message.flag,
                body: &message.body,
                properties: properties.as_bytes(),
            };
            record
                .encode(&mut self.records)
                .map_err(|error| Error::Message {
                    topic: message.topic.clone(),
                    reason: error.to_string(),
                })?;
            if self.count > 0 {
                self.keys.push(',');
            }
            self.keys.push_str(key.as_str());
        }
        self.only_message = (self.count == 0).then_some((message, key));
        self.count += 1;
        self.bytes += len;
        Ok(BatchSlot {
            outcome: self.outcome.clone(),
            index: self.count - 1,
        })
    }
}

async fn send_due_batches(shared: Arc<ProducerState>) {
    let Some(batcher) = &shared.batcher else {
        return;
    };
    loop {
        let (due_now, next_due) = {
            let mut open = batcher.open.lock();
            let now = Instant::now();
            let due_now = open.take(|batch| batch.due <= now);
            let next_due = open.earliest_due();
            open.is_timer_armed = next_due.is_some();
            (due_now, next_due)
        };
        due_now
            .into_iter()
            .for_each(|batch| dispatch(&shared, batch));
        match next_due {
            Some(due) => tokio::time::sleep_until(due).await,
            None => {
                batcher.buffer_pool.lock().clear();
                batcher.opened.notified().await;
            }
        }
    }
}

/// Sends a batch in the background, so that its messages are sent even if nobody waits for their receipts any more.
fn dispatch(shared: &Arc<ProducerState>, closed: FullBatch) {
    // Batches must leave in the order in which they were closed, but spawned tasks start in any order. So poll for
    // the in-flight permit once here, which takes a place in the semaphore's FIFO queue. `unconstrained` keeps tokio's
    // cooperative scheduling from skipping that poll.
    let mut acquiring = Box::pin(unconstrained(shared.in_flight.clone().acquire_owned()));
    let acquired_at_once = acquiring.as_mut().now_or_never();
    let permit = async move {
        match acquired_at_once {
            Some(permit) => permit,
            None => acquiring.await,
        }
    };
    let sending = send_closed_batch(shared.clone(), closed, permit);
    shared.batch_tasks.spawn_on(sending, &shared.core.runtime);
}

async fn send_closed_batch(
    shared: Arc<ProducerState>,
    closed: FullBatch,
    permit: impl Future<Output = std::result::Result<OwnedSemaphorePermit, AcquireError>>,
) {
    let FullBatch { topic, batch } = closed;
    // If this task is dropped, as when the runtime ends, the reporter fails the waiting senders.
    let reporter = ResultReporter(batch.outcome);
    let (started, timeout) = (Instant::now(), shared.settings.timeout);
    let permit = acquire_within(permit, timeout, || shared.permit_timeout_text()).await;
    if let Some(batcher) = &shared.batcher {
        batcher.capacity.add_permits(batch.count);
    }
    let outgoing = permit.and_then(|permit| {
        let outgoing = match batch.only_message {
            Some((message, key)) => Outgoing::with_key(&shared, message, key.as_str().to_owned())?,
            None => Outgoing::from_records(topic, batch.records.freeze(), batch.keys),
        };
        Ok((permit, outgoing))
    });
    let result = match outgoing {
        Ok((_permit, outgoing)) => {
            let sending = shared.send_with_permit(&outgoing, SendTarget::Any, started, timeout);
            let result = sending.await;
            if let (Some(batcher), true) = (&shared.batcher, outgoing.is_batch) {
                batcher.recycle_buffer(outgoing.body);
            }
            result
        }
        Err(error) => Err(error),
    };
    reporter.send(BatchResult::new(result, batch.count));
}

impl BatchSlot {
    fn receipt(&self) -> Option<Result<SendReceipt>> {
        Some(self.outcome.result.get()?.of_message(self.index))
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<Result<SendReceipt>> {
        if let Some(receipt) = self.receipt() {
            return Poll::Ready(receipt);
        }
        let mut wakers = self.outcome.wakers.lock();
        // The receipt may have arrived before the lock was taken.
        if let Some(receipt) = self.receipt() {
            return Poll::Ready(receipt);
        }
        if wakers.len() <= self.index {
            wakers.resize(self.index + 1, None);
        }
        if let Some(waker) = wakers.get_mut(self.index) {
            *waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}

struct ResultReporter(Arc<BatchOutcome>);

impl ResultReporter {
    fn send(&self, result: BatchResult) {
        if self.0.result.set(result).is_err() {
            return;
        }
        let wakers = std::mem::take(&mut *self.0.wakers.lock());
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

impl Drop for ResultReporter {
    fn drop(&mut self) {
        if self.0.result.get().is_none() {
            self.send(BatchResult::new(Err(Error::Closed), 0));
        }
    }
}
