//! `Producer`: the public methods for sending messages, and the producer's registration and shutdown.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use tokio::time::Instant;

use super::batcher::BatchedSend;
use super::fast_path::FastSend;
use super::outgoing::{Outgoing, SendTarget};
use super::receipt::{SendReceipt, SendStatus};
use super::shared::ProducerState;
use super::transaction::Transaction;
use super::transaction_state::TransactionState;
use super::{batcher, keyed, keyed_batcher, request_reply, transaction};
use crate::core::ProducerMember;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::stats::ProducerFigures;

/// Sends messages. Cheap to clone. When the last clone is dropped, the producer leaves its group. A send waits while
/// too many others are in flight, or while a broker's quota is exceeded. It fails after the timeout set in the builder.
///
/// A message may be stored even if its send has failed, unless [`Error::never_sent`] is true. If the producer repeats
/// an attempt, the message may be stored twice, with the same unique id. A topic with the attribute `dedup.window`
/// prevents that: see [`Message::dedup_id`].
///
/// # Cancel safety
///
/// Any send may be dropped, for example in `select!`, and the producer stays usable. If the send was polled before, its
/// message may or may not be stored, as after a timeout.
#[derive(Clone)]
pub struct Producer {
    handle: Arc<Handle>,
}

/// Makes the producer leave its group when the last clone is dropped.
pub(super) struct Handle {
    shared: Arc<ProducerState>,
}

impl Producer {
    pub(super) fn start(shared: Arc<ProducerState>) -> Result<Self> {
        shared.core.check_open()?;
        match shared.core.producers.entry(shared.group.clone()) {
            dashmap::Entry::Occupied(_) => {
                return Err(Error::GroupTaken {
                    kind: "producer",
                    group: shared.group.clone(),
                });
            }
            dashmap::Entry::Vacant(entry) => {
                entry.insert(shared.clone());
            }
        }
        batcher::start(&shared);
        Ok(Self {
            handle: Arc::new(Handle { shared }),
        })
    }

    fn shared(&self) -> &Arc<ProducerState> {
        &self.handle.shared
    }

    /// The name of the producer group.
    pub fn group(&self) -> &str {
        &self.shared().group
    }

    /// Sends a message to the next queue of its topic. Tries other brokers if one fails.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(producer: Producer) -> Result<()> {
    /// let receipt = producer.send(Message::new("orders", "hello").tag("new")).await?;
    /// println!("stored as {}", receipt.id);
    /// # Ok(())
    /// # }
    /// ```
    pub fn send(&self, message: Message) -> impl Future<Output = Result<SendReceipt>> + Send {
        let message_count = 1;
        self.shared()
            .send_counters
            .track_unpin(message_count, FastSend::new(self.shared(), message))
    }

    /// Sends a message to this queue only.
    pub async fn send_to(&self, queue: &MessageQueue, message: Message) -> Result<SendReceipt> {
        let (id, born_ms) = (None, None);
        self.shared()
            .send_counters
            .track(1, self.send_copy(Some(queue), message, id, born_ms))
            .await
    }

    /// Cancels a timed message, by the [handle](SendReceipt::recall_handle) in its receipt. `Ok` means that the message
    /// will never be delivered. Fails once the message is due. Any producer may recall a message, and may do so
    /// repeatedly.
    pub async fn recall(&self, handle: &str) -> Result<()> {
        let shared = self.shared();
        let recalled = shared
            .core
            .recall(Some(&shared.group), handle, shared.settings.timeout);
        recalled.await.map(drop)
    }

    /// Sends a message with an optional fixed queue, id and creation time. Imports use it to copy exported messages.
    #[doc(hidden)]
    pub async fn send_copy(
        &self,
        queue: Option<&MessageQueue>,
        message: Message,
        id: Option<&str>,
        born_ms: Option<i64>,
    ) -> Result<SendReceipt> {
        // Commas are excluded because they separate the ids of a batch.
        let is_allowed_in_id = |byte: u8| byte.is_ascii_graphic() && byte != b',';
        let mut outgoing = match id {
            Some(id) if id.is_empty() || !id.bytes().all(is_allowed_in_id) => {
                return Err(Error::invalid(
                    "id",
                    format!("{id:?} is no id of a message"),
                ));
            }
            Some(id) => Outgoing::with_key(self.shared(), message, id.to_owned())?,
            None => Outgoing::single(self.shared(), message)?,
        };
        outgoing.born_ms = born_ms;
        let Some(queue) = queue else {
            return self.shared().send(&outgoing, SendTarget::Any).await;
        };
        let topic = self.shared().core.add_namespace(&queue.topic);
        if topic != outgoing.topic {
            return Err(Error::invalid(
                "queue",
                format!("{queue} is not a queue of topic {}", outgoing.topic),
            ));
        }
        let queue = MessageQueue::new(topic, &*queue.broker_name, queue.queue_id);
        self.shared()
            .send(&outgoing, SendTarget::Queue(&queue))
            .await
    }

    /// Sends a message in a message group. Ordered consumers in receive mode get one message of each message group at a
    /// time, and a failing message holds up only its own group. The queue is chosen as by
    /// [`send_keyed`](Self::send_keyed), with `group` as the key. `group` is unrelated to the producer group.
    pub async fn send_in_group(&self, group: &str, message: Message) -> Result<SendReceipt> {
        let name = minimq_protocol::properties::name::SHARDING_KEY;
        self.send_keyed(group, message.property(name, group)).await
    }

    /// Sends a message to a queue that depends only on `key`, so that messages with the same key keep their order.
    /// While a broker is down, keys move to other queues and lose their order, unless the producer has
    /// [`strict_order`](crate::ProducerBuilder::strict_order).
    ///
    /// Prefer [`send_in_group`](Self::send_in_group). `send_keyed` does not store the key in the message, so an ordered
    /// consumer in receive mode handles the whole queue one message at a time, instead of different keys in parallel.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(producer: Producer) -> Result<()> {
    /// for step in ["created", "paid"] {
    ///     producer.send_keyed("order-17", Message::new("orders", step)).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn send_keyed(&self, key: &str, message: Message) -> Result<SendReceipt> {
        let shared = self.shared();
        if !shared.settings.strict_order {
            return self
                .send_selected(message, |queues| keyed::index_of(key, queues.len()))
                .await;
        }
        let sending = async {
            let outgoing = Outgoing::single(shared, message)?;
            let deadline = Instant::now() + shared.settings.timeout;
            let lookup = shared.queue_of_key(&outgoing.topic, key);
            let queue = shared
                .core
                .with_lookup_deadline(&outgoing.topic, deadline, lookup)
                .await?;
            let remaining = deadline.saturating_duration_since(Instant::now());
            shared
                .send_within(&outgoing, SendTarget::Queue(&queue), remaining)
                .await
        };
        shared.send_counters.track(1, sending).await
    }

    /// Sends a message to the queue whose index `select` returns. If `select` panics, the send fails with
    /// [`Error::Invalid`].
    pub async fn send_selected<S>(&self, message: Message, select: S) -> Result<SendReceipt>
    where
        S: Fn(&[MessageQueue]) -> usize + Send + Sync,
    {
        let sending = async {
            let outgoing = Outgoing::single(self.shared(), message)?;
            self.shared()
                .send(&outgoing, SendTarget::Selected(&select))
                .await
        };
        self.shared().send_counters.track(1, sending).await
    }

    /// Sends a message without waiting for an answer, so a loss goes unnoticed.
    pub async fn send_oneway(&self, message: Message) -> Result<()> {
        let sending = async {
            let outgoing = Outgoing::single(self.shared(), message)?;
            self.shared().send_oneway(&outgoing).await
        };
        self.shared().send_counters.track(1, sending).await
    }

    /// Sends messages of one topic in one request. Either all are stored or none. Together they must not exceed the
    /// size limit of a message: see [`split_batch`](super::split_batch).
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(producer: Producer) -> Result<()> {
    /// producer.send_batch(vec![Message::new("orders", "a"), Message::new("orders", "b")]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn send_batch(&self, messages: Vec<Message>) -> Result<SendReceipt> {
        let count = messages.len();
        let sending = async {
            let outgoing = Outgoing::batch(self.shared(), messages)?;
            self.shared().send(&outgoing, SendTarget::Any).await
        };
        self.shared().send_counters.track(count, sending).await
    }

    /// Sends a message together with others that are sent at about the same time; see
    /// [`batching`](crate::ProducerBuilder::batching). The receipt has the message's own id and offset. If the future
    /// is dropped after the message has joined a batch, the message is still sent.
    ///
    /// Messages do not keep their order: each batch may go to another queue, and sends may overtake each other while
    /// the producer's buffer is full. For order, see [`send_keyed_batched`](Self::send_keyed_batched).
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(client: Client) -> Result<()> {
    /// let producer = client.producer("web").batching(Batching::default()).build().await?;
    /// let click = |page| producer.send_batched(Message::new("clicks", page));
    /// tokio::try_join!(click("home"), click("cart"))?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn send_batched(
        &self,
        message: Message,
    ) -> impl Future<Output = Result<SendReceipt>> + Send {
        self.shared()
            .send_counters
            .track_unpin(1, BatchedSend::new(self.shared(), message))
    }

    /// As [`send_keyed`](Self::send_keyed), but in a batch with other messages for the same queue; see
    /// [`batching`](crate::ProducerBuilder::batching). Start many sends at a time. Messages with the same key are
    /// stored in the order in which their futures are first polled. If a send fails, the later sends with its key that
    /// are still waiting fail with [`Error::EarlierFailed`].
    pub async fn send_keyed_batched(&self, key: &str, message: Message) -> Result<SendReceipt> {
        let shared = self.shared();
        shared
            .send_counters
            .track(1, keyed_batcher::send(shared, key, message))
            .await
    }

    /// The producer's send counters since its start.
    pub fn figures(&self) -> ProducerFigures {
        self.shared().send_counters.snapshot()
    }

    /// Sends a message that consumers see only after [`Transaction::commit`]. Prefer
    /// [`send_in_transaction`](Self::send_in_transaction), unless your work does not fit into a closure.
    ///
    /// The producer needs a [`transaction_checker`](crate::ProducerBuilder::transaction_checker), which the broker asks
    /// about undecided transactions. If this future is dropped, the message may still be stored, and the broker then
    /// asks about it too.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(producer: Producer, save_order: impl AsyncFn() -> bool) -> Result<()> {
    /// let transaction = producer.begin(Message::new("orders", "paid")).await?;
    /// if save_order().await {
    ///     transaction.commit().await?;
    /// } else {
    ///     transaction.rollback().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn begin(&self, message: Message) -> Result<Transaction> {
        self.shared()
            .send_counters
            .track(1, transaction::begin(self.shared(), message))
            .await
    }

    /// Sends a message, runs `local`, and commits or rolls back according to the state that `local` returns. If that
    /// decision is lost or is [`TransactionState::Unknown`], the broker asks the checker later.
    ///
    /// | result | `local` | the message |
    /// |---|---|---|
    /// | `Ok`, and the receipt's status is [`SendStatus::Stored`] | has run, and chose the returned state | is committed or rolled back, by that state or later by the checker |
    /// | `Ok` with another status; the state is `Rollback` | has not run, because the broker could still lose the message | is rolled back |
    /// | `Err` | has not run | may be stored and passed to the checker, unless [`Error::never_sent`] |
    ///
    /// So check the state: `Ok` alone does not mean that the work is done.
    pub async fn send_in_transaction<F, Fut>(
        &self,
        message: Message,
        local: F,
    ) -> Result<(SendReceipt, TransactionState)>
    where
        F: FnOnce(SendReceipt) -> Fut,
        Fut: Future<Output = TransactionState>,
    {
        let transaction = self.begin(message).await?;
        let receipt = transaction.receipt().clone();
        let state = match receipt.status {
            SendStatus::Stored => local(receipt.clone()).await,
            _ => TransactionState::Rollback,
        };
        // Only log a failure to send the decision: the broker will ask the checker, and an error would make the caller
        // repeat work that is done.
        if let Err(error) = transaction.end(state).await {
            tracing::warn!(group = self.group(), id = receipt.id, ?state, "{error}");
        }
        Ok((receipt, state))
    }

    /// Sends a message and waits for a consumer's reply.
    ///
    /// ```no_run
    /// # use minimq_client::*;
    /// # async fn example(producer: Producer) -> Result<()> {
    /// let timeout = std::time::Duration::from_secs(5);
    /// let reply = producer.request(Message::new("prices", "item-4"), timeout).await?;
    /// println!("{:?}", reply.body());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn request(&self, message: Message, timeout: Duration) -> Result<crate::Delivery> {
        self.shared()
            .send_counters
            .track(1, request_reply::request(self.shared(), message, timeout))
            .await
    }

    /// Replies to a message that was sent with [`request`](Self::request).
    pub async fn reply(
        &self,
        to: &crate::Delivery,
        body: impl Into<bytes::Bytes>,
    ) -> Result<SendReceipt> {
        self.shared()
            .send_counters
            .track(1, request_reply::reply(self.shared(), to, body.into()))
            .await
    }

    /// Queues to which a topic's messages are sent.
    pub async fn queues(&self, topic: &str) -> Result<Vec<MessageQueue>> {
        let topic = self.shared().core.add_namespace(topic);
        let route = self
            .shared()
            .core
            .route_to_send(&topic, self.shared().settings.new_topic_queues)
            .await?;
        Ok(route.writable.to_vec())
    }

    /// Fetches the routes of these topics and connects to their brokers, so that the first send takes no longer than
    /// others.
    pub async fn warm_up(&self, topics: &[&str]) -> Result<()> {
        let shared = self.shared();
        for topic in topics {
            let topic = shared.core.add_namespace(topic);
            let route = shared
                .core
                .route_to_send(&topic, shared.settings.new_topic_queues)
                .await?;
            shared.topics.insert(topic, ());
            for (_, addr) in route.each_broker() {
                shared.core.remoting.connect(addr).await?;
            }
        }
        shared.core.heartbeat().await;
        Ok(())
    }

    /// Sends open batches, waits for sends in flight, and leaves the group. Later sends fail.
    ///
    /// Cancel safe: once polled, the shutdown goes on in its own task. Every caller waits for its end.
    pub async fn shutdown(&self) {
        self.shared().clone().stop().await;
    }
}

impl std::fmt::Debug for Producer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Producer")
            .field("group", &self.group())
            .finish_non_exhaustive()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let shared = self.shared.clone();
        batcher::flush_and_close(&shared);
        if shared.release_group_name() {
            shared.core.clone().spawn_cleanup(async move {
                shared.batch_tasks.close();
                shared.batch_tasks.wait().await;
                if let Some(tracer) = &shared.tracer {
                    tracer.flush().await;
                }
                // A new producer of this client may have taken the group name meanwhile.
                if !shared.core.producers.contains_key(&shared.group) {
                    shared.core.unregister_producer(&shared.group).await;
                }
            });
        }
    }
}

impl ProducerState {
    async fn drain_and_leave(self: Arc<Self>) {
        let drained = async {
            batcher::flush_and_close(&self);
            self.batch_tasks.close();
            self.batch_tasks.wait().await;
            let all_permits = self.settings.max_in_flight;
            self.in_flight.acquire_many(all_permits).await
        };
        // Holding all permits means that no send is in flight. Close the semaphore before releasing them, so that no
        // new send can start.
        let held_permits = tokio::time::timeout(self.settings.timeout, drained).await;
        self.in_flight.close();
        drop(held_permits);
        if let Some(tracer) = &self.tracer {
            tracer.flush().await;
        }
        if self.release_group_name() {
            self.core.unregister_producer(&self.group).await;
        }
    }

    /// Lets another producer of this client take the group name. Returns false if the name was already released.
    fn release_group_name(&self) -> bool {
        let is_first_call = !self.has_left_group.swap(true, Ordering::AcqRel);
        if is_first_call {
            self.core.producers.remove(&self.group);
        }
        is_first_call
    }
}

impl ProducerMember for ProducerState {
    fn topics(&self) -> Vec<String> {
        self.topics
            .iter()
            .map(|topic| topic.key().clone())
            .collect()
    }

    fn check_transaction(&self, addr: String, check: Command) {
        transaction::check(self, addr, check);
    }

    fn stop(self: Arc<Self>) -> BoxFuture<'static, ()> {
        async move {
            if let Some(shutdown_guard) = self.shutdown.begin() {
                let producer = self.clone();
                self.core.spawn_cleanup(async move {
                    producer.drain_and_leave().await;
                    drop(shutdown_guard);
                });
            }
            self.shutdown.wait_until_ended().await;
        }
        .boxed()
    }
}
