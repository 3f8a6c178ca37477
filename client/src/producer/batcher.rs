//! Collects messages into batches by size, number and time. Each message is encoded directly into the open batch of
//! its topic, and its sender waits for the result of the whole batch.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use minimq_protocol::batch::{BATCH_RECORD_OVERHEAD, BatchRecord};
use minimq_protocol::message_id::MAX_ID_LEN;
use minimq_protocol::name;
use parking_lot::Mutex;
use tokio::sync::{AcquireError, Notify, OwnedSemaphorePermit, Semaphore, TryAcquireError};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::batching::Batching;
use super::fast_path::{FastSend, PROPERTIES};
use super::open_batches::{
    Batch, BatchReceipt, Batcher, FullBatch, OpenBatches, Outcome, SPARE, Topic,
};
use super::outgoing::{Outgoing, Target};
use super::receipt::SendReceipt;
use super::send::acquire;
use super::shared::Shared;
use super::unique_key::UniqueKey;
use crate::clock::now_ms;
use crate::error::{Error, Result};
use crate::message::Message;

/// The position of a message in a batch.
struct Place {
    outcome: Arc<Outcome>,
    index: usize,
}

/// Starts the task that sends batches when they are due. It ends with the producer.
pub(super) fn start(shared: &Arc<Shared>) {
    if shared.batcher.is_some() {
        let watching = shared.ending.clone();
        let watching = watching.run_until_cancelled_owned(watch(shared.clone()));
        shared.batching.spawn(async move {
            watching.await;
        });
    }
}

/// Sends the open batches. Later messages are refused.
pub(super) fn end(shared: &Arc<Shared>) {
    shared.ending.cancel();
    if let Some(batcher) = &shared.batcher {
        let full = {
            let mut open = batcher.open.lock();
            open.closed = true;
            open.take(|_| true)
        };
        batcher.room.close();
        full.into_iter().for_each(|full| dispatch(shared, full));
    }
}

/// Adds a message to the open batch of its topic and waits for its receipt. Does nothing until it is polled. Not an
/// `async fn`, for the reasons given at [`FastSend`].
pub(super) struct BatchedSend<'p> {
    shared: &'p Arc<Shared>,
    state: State<'p>,
}

enum State<'p> {
    New(Message),
    Waiting(Place),
    /// The message is sent without a batch, or waits for room in one.
    Slow(BoxFuture<'p, Result<SendReceipt>>),
    Done,
}

impl<'p> BatchedSend<'p> {
    pub(super) fn new(shared: &'p Arc<Shared>, message: Message) -> Self {
        Self {
            shared,
            state: State::New(message),
        }
    }

    fn begin(&self, mut message: Message) -> Result<State<'p>> {
        let shared = self.shared;
        shared.complete(&mut message);
        let batcher = match &shared.batcher {
            Some(batcher) if message.may_be_batched() && !shared.may_have_home(&message) => batcher,
            _ => return Ok(State::Slow(Box::pin(FastSend::new(shared, message)))),
        };
        match batcher.room.try_acquire() {
            Ok(room) => {
                room.forget();
                Ok(State::Waiting(batcher.put(shared, message)?))
            }
            Err(TryAcquireError::Closed) => Err(Error::Closed),
            Err(TryAcquireError::NoPermits) => Ok(State::Slow(Box::pin(async move {
                batcher.wait_for_room(shared).await?;
                let place = batcher.put(shared, message)?;
                poll_fn(|cx| place.poll(cx)).await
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
                State::Waiting(place) => return place.poll(cx),
                State::Slow(sending) => {
                    let result = ready!(sending.as_mut().poll(cx));
                    self.state = State::Done;
                    return Poll::Ready(result);
                }
                // The future was polled after its end.
                State::Done => return Poll::Pending,
            }
            if let State::New(message) = std::mem::replace(&mut self.state, State::Done) {
                self.state = self.begin(message)?;
            }
        }
    }
}

impl Batcher {
    /// `most` is the number of sends that may be in flight. As many messages may wait in batches, or two full batches
    /// if that is more.
    pub(super) fn new(batching: Batching, most: usize) -> Self {
        let room = batching.max_messages.saturating_mul(2).max(most);
        Self {
            batching,
            open: Mutex::default(),
            room: Semaphore::new(room.min(Semaphore::MAX_PERMITS)),
            opened: Notify::new(),
            spare: Mutex::default(),
        }
    }

    /// Keeps the buffer of a batch for reuse, if nothing refers to it any more.
    fn give_back(&self, records: Bytes) {
        if let Ok(mut records) = records.try_into_mut() {
            records.clear();
            let mut spare = self.spare.lock();
            if spare.len() < SPARE {
                spare.push(records);
            }
        }
    }

    async fn wait_for_room(&self, shared: &Arc<Shared>) -> Result<()> {
        // Because there is no room, no message can join the open batches. So send them now.
        let full = self.open.lock().take(|_| true);
        full.into_iter().for_each(|full| dispatch(shared, full));
        let what = || "no batch was sent to make room for another message".to_owned();
        let room = acquire(self.room.acquire(), shared.settings.timeout, what).await?;
        room.forget();
        Ok(())
    }

    /// Adds a message to its batch. There must be room for it. Sends batches that are complete.
    fn put(&self, shared: &Arc<Shared>, message: Message) -> Result<Place> {
        let place = self.encode(shared, message);
        place.inspect_err(|_| self.room.add_permits(1))
    }

    fn encode(&self, shared: &Arc<Shared>, message: Message) -> Result<Place> {
        // Checked here, so that a wrong message does not make its batch fail.
        message.check_content(shared.settings.max_message_size)?;
        let key = UniqueKey::new(&shared.core, now_ms());
        PROPERTIES.with_borrow_mut(|properties| {
            properties.clear();
            message.put_properties(properties, key.as_str())?;
            let mut full = [None, None];
            let place = self.join(shared, message, key, properties.as_str(), &mut full);
            let full = full.into_iter().flatten();
            full.for_each(|full| dispatch(shared, full));
            place
        })
    }

    /// Adds a message and its properties text to the open batch. Batches that become complete are added to `full`.
    fn join(
        &self,
        shared: &Shared,
        message: Message,
        key: UniqueKey,
        properties: &str,
        full: &mut [Option<FullBatch>; 2],
    ) -> Result<Place> {
        let Batching {
            max_bytes,
            max_messages,
            linger,
        } = self.batching;
        let len = BATCH_RECORD_OVERHEAD + message.body.len() + properties.len();
        let waits = message.waits();
        let mut open = self.open.lock();
        if open.closed {
            return Err(Error::Closed);
        }
        let [before, after] = full;
        let topic = open.topic(shared, &message.topic)?;
        if topic
            .batch(waits)
            .is_some_and(|batch| batch.bytes + len > max_bytes)
        {
            *before = topic.take(waits);
        }
        let batch = &mut topic.batches[usize::from(waits)];
        let batch = batch.get_or_insert_with(|| {
            let records = self.spare.lock().pop().unwrap_or_default();
            Batch::new(linger, records, topic.last_counts[usize::from(waits)])
        });
        let place = batch.put(message, key, properties, len, max_bytes)?;
        if batch.count >= max_messages || batch.bytes >= max_bytes {
            *after = topic.take(waits);
        } else if !open.watched {
            open.watched = true;
            self.opened.notify_one();
        }
        Ok(place)
    }
}

impl OpenBatches {
    fn topic(&mut self, shared: &Shared, name: &str) -> Result<&mut Topic> {
        if !self.topics.contains_key(name) {
            let topic = Topic::new(shared, name)?;
            self.topics.insert(name.to_owned(), topic);
        }
        self.topics.get_mut(name).ok_or(Error::Closed)
    }

    /// Removes the batches that `which` selects.
    fn take(&mut self, which: impl Fn(&Batch) -> bool) -> Vec<FullBatch> {
        let mut full = Vec::new();
        for topic in self.topics.values_mut() {
            for waits in [false, true] {
                if topic.batch(waits).is_some_and(&which) {
                    full.extend(topic.take(waits));
                }
            }
        }
        full
    }

    /// The time at which the first batch is due.
    fn due(&self) -> Option<Instant> {
        let batches = self
            .topics
            .values()
            .flat_map(|topic| topic.batches.iter().flatten());
        batches.map(|batch| batch.due).min()
    }
}

impl Topic {
    fn new(shared: &Shared, topic: &str) -> Result<Self> {
        name::check_topic(topic)?;
        let name = shared.core.wrap(topic);
        name::check_send_allowed(&name)?;
        Ok(Self {
            name,
            batches: [None, None],
            last_counts: [0; 2],
        })
    }

    fn batch(&self, waits: bool) -> Option<&Batch> {
        self.batches[usize::from(waits)].as_ref()
    }

    /// Removes the open batch.
    fn take(&mut self, waits: bool) -> Option<FullBatch> {
        // The batch is empty if its first message could not be encoded.
        let batch = self.batches[usize::from(waits)].take();
        let batch = batch.filter(|batch| batch.count > 0)?;
        self.last_counts[usize::from(waits)] = batch.count;
        Some(FullBatch {
            topic: self.name.clone(),
            waits,
            batch,
        })
    }
}

impl Batch {
    /// `expected` is the likely number of messages.
    fn new(linger: Duration, records: BytesMut, expected: usize) -> Self {
        let now = Instant::now();
        Self {
            // As good as never.
            due: now
                .checked_add(linger)
                .unwrap_or(now + Duration::from_secs(1 << 30)),
            alone: None,
            records,
            keys: String::with_capacity(expected * (MAX_ID_LEN + 1)),
            count: 0,
            bytes: 0,
            outcome: Arc::new(Outcome {
                result: OnceLock::new(),
                waiting: Mutex::new(Vec::with_capacity(expected)),
            }),
        }
    }

    /// Adds a message whose record has `len` bytes.
    fn put(
        &mut self,
        message: Message,
        key: UniqueKey,
        properties: &str,
        len: usize,
        max_bytes: usize,
    ) -> Result<Place> {
        // A message that fills the batch is sent alone, and then needs no record.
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
        self.alone = (self.count == 0).then_some((message, key));
        self.count += 1;
        self.bytes += len;
        Ok(Place {
            outcome: self.outcome.clone(),
            index: self.count - 1,
        })
    }
}

/// Sends batches when they are due.
async fn watch(shared: Arc<Shared>) {
    let Some(batcher) = &shared.batcher else {
        return;
    };
    loop {
        let (full, next) = {
            let mut open = batcher.open.lock();
            let now = Instant::now();
            let full = open.take(|batch| batch.due <= now);
            let next = open.due();
            open.watched = next.is_some();
            (full, next)
        };
        full.into_iter().for_each(|full| dispatch(&shared, full));
        match next {
            Some(due) => tokio::time::sleep_until(due).await,
            None => {
                batcher.spare.lock().clear();
                batcher.opened.notified().await;
            }
        }
    }
}

/// Sends a batch in the background, so that its messages are sent even if nobody waits for their receipts any more.
fn dispatch(shared: &Arc<Shared>, full: FullBatch) {
    // Requested here and not in the task: tasks start in any order, but batches that wait for a permit must leave in the
    // order in which they were completed.
    let mut permit = Box::pin(unconstrained(shared.in_flight.clone().acquire_owned()));
    let at_once = permit.as_mut().now_or_never();
    let permit = async move {
        match at_once {
            Some(permit) => permit,
            None => permit.await,
        }
    };
    let sending = send_full(shared.clone(), full, permit);
    shared.batching.spawn_on(sending, &shared.core.runtime);
}

async fn send_full(
    shared: Arc<Shared>,
    full: FullBatch,
    permit: impl Future<Output = std::result::Result<OwnedSemaphorePermit, AcquireError>>,
) {
    let FullBatch {
        topic,
        waits,
        batch,
    } = full;
    // If the runtime ends, this is dropped and reports an error.
    let report = Report(batch.outcome);
    let (begun, timeout) = (Instant::now(), shared.settings.timeout);
    let permit = acquire(permit, timeout, || shared.all_in_flight()).await;
    if let Some(batcher) = &shared.batcher {
        batcher.room.add_permits(batch.count);
    }
    let outgoing = permit.and_then(|permit| {
        let outgoing = match batch.alone {
            Some((message, key)) => Outgoing::with_key(&shared, message, key.as_str().to_owned())?,
            None => Outgoing::records(topic, waits, batch.records.freeze(), batch.keys),
        };
        Ok((permit, outgoing))
    });
    let result = match outgoing {
        Ok((_permit, outgoing)) => {
            let sending = shared.send_begun(&outgoing, Target::Any, begun, timeout);
            let result = sending.await;
            if let (Some(batcher), true) = (&shared.batcher, outgoing.batch) {
                batcher.give_back(outgoing.body);
            }
            result
        }
        Err(error) => Err(error),
    };
    report.send(result.map(|all| BatchReceipt::new(all, batch.count)));
}

impl Place {
    fn receipt(&self) -> Option<Result<SendReceipt>> {
        match self.outcome.result.get()? {
            Ok(parts) => Some(Ok(parts.receipt(self.index))),
            Err(error) => Some(Err(error.clone())),
        }
    }

    fn poll(&self, cx: &Context<'_>) -> Poll<Result<SendReceipt>> {
        if let Some(receipt) = self.receipt() {
            return Poll::Ready(receipt);
        }
        let mut waiting = self.outcome.waiting.lock();
        // The receipt may have arrived before the lock was taken.
        if let Some(receipt) = self.receipt() {
            return Poll::Ready(receipt);
        }
        if waiting.len() <= self.index {
            waiting.resize(self.index + 1, None);
        }
        if let Some(waker) = waiting.get_mut(self.index) {
            *waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }
}

/// Reports the result of a batch to the tasks that wait for it.
struct Report(Arc<Outcome>);

impl Report {
    fn send(&self, result: Result<BatchReceipt>) {
        if self.0.result.set(result).is_err() {
            return;
        }
        let waiting = std::mem::take(&mut *self.0.waiting.lock());
        waiting.into_iter().flatten().for_each(Waker::wake);
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        if self.0.result.get().is_none() {
            self.send(Err(Error::Closed));
        }
    }
}
