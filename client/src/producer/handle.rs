//! `Producer`: the public methods for sending messages, and the producer's registration and shutdown.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::message::properties::name::SHARDING_KEY;

use super::batcher::BatchedSend;
use super::copies::{self, MessageCopy};
use super::fast_path::FastSend;
use super::shared::ProducerState;
use super::transaction::Transaction;
use super::{batcher, keyed_batcher, request_reply, transaction};
use crate::connection::core::ProducerMember;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::message::delivery::Delivery;
use crate::message::outgoing::{OrderKey, Outgoing, SendTarget};
use crate::message::transaction_state::TransactionState;
use crate::observing::stats::ProducerFigures;
use crate::receipt::SendReceipt;

/// Sends messages. Cheap to clone. When the last clone is dropped, the producer leaves its group. A send waits while
/// too many others are in flight, or while a broker's quota is exceeded. It fails after the timeout set in the builder.
///
/// `Ok` means that a broker has stored the message, and has flushed and replicated it as its settings require. Anything
/// less is an error, and [`Error::may_be_stored`] says whether consumers may get the message all the same. Only
/// [`send_oneway`](Self::send_oneway) asks for no confirmation.
///
/// If the producer repeats an attempt, the message may be stored twice, with the same unique id. A
/// [`Message::dedup_id`] prevents that, and so does the topic's attribute `dedup.window`.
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
        let shared = self.shared();
        let sending = async {
            let outgoing = Outgoing::single(shared, message)?;
            let queue = shared.resolve_queue(queue, &outgoing)?;
            shared.send(&outgoing, SendTarget::Queue(&queue)).await
        };
        shared.send_counters.track(1, sending).await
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

    /// Sends the first of `copies`, and in the same batch as many of the next ones as `queue` takes. Returns a result
    /// for each of these, so the caller goes on with the rest.
    pub async fn send_copies(
        &self,
        queue: Option<&MessageQueue>,
        copies: &[MessageCopy],
    ) -> Vec<Result<SendReceipt>> {
        let Some((first, rest)) = copies.split_first() else {
            return Vec::new();
        };
        let sent = copies::send(self.shared(), queue, first, rest).await;
        sent.unwrap_or_else(|error| vec![Err(error)])
    }

    /// Whether the brokers say that no quota limits the rate of this client's sends to the topic.
    pub async fn takes_bursts(&self, topic: &str) -> bool {
        let shared = self.shared();
        shared.takes_bursts(&shared.core.add_namespace(topic)).await
    }

    /// Sends a message in a message group. Ordered consumers in receive mode get one message of each message group at a
    /// time, and a failing message holds up only its own group. `group` is unrelated to the producer group.
    ///
    /// A message group has one queue, which is the same for the gRPC SDKs, HTTP and `mqadmin`. While that queue's broker
    /// set is down, the send waits until its [`timeout`](crate::ProducerBuilder::timeout), and then fails.
    pub async fn send_in_group(&self, group: &str, message: Message) -> Result<SendReceipt> {
        let message = message.property(SHARDING_KEY, group);
        self.send_by_key(OrderKey::MessageGroup(group), message)
            .await
    }

    /// The queue of the message's message group. `None` if it has no group.
    pub async fn queue_of_message_group(&self, message: &Message) -> Result<Option<MessageQueue>> {
        let Some(group) = message.message_group() else {
            return Ok(None);
        };
        let shared = self.shared();
        let topic = shared.core.add_namespace(&message.topic);
        let queue = shared.queue_of_key(&topic, OrderKey::MessageGroup(group));
        queue.await.map(Some)
    }

    /// Sends a message to the queue that the classic Java client's `SelectMessageQueueByHash` chooses for `key`, so that
    /// messages with the same key keep their order. While that queue's broker set is down, the send waits until its
    /// [`timeout`](crate::ProducerBuilder::timeout), and then fails.
    ///
    /// Prefer [`send_in_group`](Self::send_in_group), which chooses another queue. `send_keyed` does not store the key in
    /// the message, so an ordered consumer in receive mode handles the whole queue one message at a time, instead of
    /// different keys in parallel.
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
        self.send_by_key(OrderKey::Classic(key), message).await
    }

    async fn send_by_key(&self, key: OrderKey<'_>, message: Message) -> Result<SendReceipt> {
        let sending = async {
            let outgoing = Outgoing::single(self.shared(), message)?;
            self.shared().send(&outgoing, SendTarget::Keyed(key)).await
        };
        self.shared().send_counters.track(1, sending).await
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

    /// Sends a message without waiting for an answer, so a loss goes unnoticed. `Ok` means only that a connection has
    /// accepted the message.
    pub async fn send_oneway(&self, message: Message) -> Result<()> {
        let sending = async {
            let outgoing = Outgoing::single(self.shared(), message)?;
            self.shared().send_oneway(outgoing).await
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
    /// the producer's buffer is full. For order, see [`send_in_group_batched`](Self::send_in_group_batched).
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

    /// As [`send_in_group`](Self::send_in_group), but in a batch with other messages for the same queue; see
    /// [`Batching`](crate::Batching). Start many sends at a time. The messages of a group are stored in the order in
    /// which their futures are first polled. If a send fails, the later sends of its group fail with
    /// [`Error::EarlierFailed`], until this method sends the same body again or you call
    /// [`resume_key`](Self::resume_key).
    pub async fn send_in_group_batched(
        &self,
        group: &str,
        message: Message,
    ) -> Result<SendReceipt> {
        let message = message.property(SHARDING_KEY, group);
        self.send_batched_by_key(OrderKey::MessageGroup(group), message)
            .await
    }

    /// As [`send_in_group_batched`](Self::send_in_group_batched), but to the queue that
    /// [`send_keyed`](Self::send_keyed) chooses for `key`.
    pub async fn send_keyed_batched(&self, key: &str, message: Message) -> Result<SendReceipt> {
        self.send_batched_by_key(OrderKey::Classic(key), message)
            .await
    }

    /// Gives up the failed message at which [`send_in_group_batched`](Self::send_in_group_batched) or
    /// [`send_keyed_batched`](Self::send_keyed_batched) has stopped for this message group or key, so that later ones
    /// are sent. Until then, the producer remembers the key.
    pub fn resume_key(&self, topic: &str, key: &str) {
        let shared = self.shared();
        let topic = shared.core.add_namespace(topic);
        shared.pending_queues.stopped_keys.resume(&topic, key);
    }

    async fn send_batched_by_key(
        &self,
        key: OrderKey<'_>,
        message: Message,
    ) -> Result<SendReceipt> {
        let shared = self.shared();
        let sending = keyed_batcher::send(shared, key, message);
        shared.send_counters.track(1, sending).await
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

    /// Sends a half message, runs `local`, and commits or rolls back according to the state that `local` returns. That
    /// state is returned once the broker has confirmed it. [`TransactionState::Unknown`] leaves the decision to the
    /// checker.
    ///
    /// # Errors
    /// If the half message is not confirmed, the call fails as a send does, and `local` does not run. After `local`, it
    /// fails as [`Transaction::commit`] or [`Transaction::rollback`] does. Those errors are not
    /// [retryable](Error::is_retryable), so repeating the call after a retryable error never runs `local` twice.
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
        let state = local(receipt.clone()).await;
        transaction.end(state).await?;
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
    pub async fn request(&self, message: Message, timeout: Duration) -> Result<Delivery> {
        self.shared()
            .send_counters
            .track(1, request_reply::request(self.shared(), message, timeout))
            .await
    }

    /// Replies to a message that was sent with [`request`](Self::request).
    pub async fn reply(&self, to: &Delivery, body: impl Into<bytes::Bytes>) -> Result<SendReceipt> {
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
            // Warming up must not create a topic, as a keyed send would.
            if !shared.core.is_provisional(&topic) {
                shared.keyed_queues(&topic).await?;
            }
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
