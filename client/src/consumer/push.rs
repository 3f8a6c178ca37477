//! [`PushConsumer`] and its builder.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::MessageQueue;

use super::failure::{DeadLetters, ordered_outcome, outcomes};
use super::handler::HandlerFn;
use super::outcome::{FallibleOutcome, OrderedOutcome, Outcomes};
use super::running::{ConsumerHandle, ConsumerSpec};
use super::settings::{ReceiveSettings, StartFrom};
use super::shared_methods::{shared_settings, status_and_stop};
use crate::connection::core::Core;
use crate::consumer::rebalance::Allocation;
use crate::error::Result;
use crate::message::delivery::Delivery;
use crate::message::filter::Filter;
use crate::observing::hooks::ConsumeHook;
use crate::observing::stats::ConsumerFigures;

/// Builder of a [`PushConsumer`]. Start the consumer with [`run`](Self::run), or with the variant that fits your
/// handler:
///
/// | the handler gets | it returns `()`, `Result<(), E>` or an outcome | it returns a `Result` with an outcome |
/// |---|---|---|
/// | one message | [`run`](Self::run) | [`try_run`](Self::try_run) |
/// | one message, in order | [`run_ordered`](Self::run_ordered) | [`try_run_ordered`](Self::try_run_ordered) |
/// | several messages | [`run_batched`](Self::run_batched) | [`try_run_batched`](Self::try_run_batched) |
///
/// If your handler uses `?`, write it as an `async fn`. In a closure, the compiler cannot infer the type of the error
/// (E0282 or E0283), unless you name it as in the example of [`try_run`](Self::try_run).
#[must_use = "a consumer starts only with one of the methods `run…`"]
pub struct PushConsumerBuilder {
    spec: ConsumerSpec,
}

impl PushConsumerBuilder {
    pub(crate) fn new(core: Arc<Core>, group: String) -> Self {
        Self {
            spec: ConsumerSpec::new(core, group),
        }
    }

    shared_settings!();

    /// Switches to receive mode: the consumer acknowledges single messages, as a [`Receiver`](crate::Receiver) does,
    /// instead of owning queues. The broker hides a message while its handler runs.
    ///
    /// A failed message is redelivered according to the group's retry policy, and for concurrent handlers `max_retries`
    /// defaults to the group's limit. An ordered handler gets the messages of each [message
    /// group](crate::Producer::send_in_group) in order, and different message groups concurrently. The text of a
    /// handler's error is stored with the dead letter, but is not passed to the next attempt.
    ///
    /// In this mode, the settings about queues, offsets and the number of buffered messages do not apply. Off by
    /// default.
    pub fn receiving(mut self, on: bool) -> Self {
        self.spec.settings.receiving = on.then(|| ReceiveSettings {
            auto_renew: true,
            ..ReceiveSettings::default()
        });
        self
    }

    /// How many handlers run at the same time, for all queues together: 20 by default.
    pub fn concurrency(mut self, handlers: usize) -> Self {
        self.spec.settings.concurrency = handlers;
        self
    }

    /// The time limit of one handler call. A call that takes longer is cancelled, and its messages are delivered again.
    /// The default is 15 min, except that an ordered handler outside receive mode has no limit.
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.spec.settings.handler_timeout = Some(timeout);
        self
    }

    /// How often a failed message is delivered again before it becomes a dead letter. Default: 16 for concurrent
    /// handlers, unlimited for ordered ones. A broadcasting member has no dead letters. It retries without limit, unless
    /// you set one here, and then skips the message.
    pub fn max_retries(mut self, retries: i32) -> Self {
        self.spec.settings.max_retries = Some(retries.max(0));
        self
    }

    /// How long a queue pauses after [`OrderedOutcome::Suspend`]: 1 s by default.
    pub fn suspend_for(mut self, time: Duration) -> Self {
        self.spec.settings.suspend_time = time;
        self
    }

    /// Adds a hook. Hooks run in the order in which they were added.
    pub fn hook(mut self, hook: impl ConsumeHook + 'static) -> Self {
        self.spec.settings.hooks.push(Arc::new(hook));
        self
    }

    /// Records consumed messages and their results in the topic `RMQ_SYS_TRACE_TOPIC`. Off by default.
    pub fn trace(mut self, on: bool) -> Self {
        // An empty name selects the default topic.
        self.spec.settings.trace = on.then(String::new);
        self
    }

    /// As [`trace`](Self::trace), but records in this topic.
    pub fn trace_to(mut self, topic: impl Into<String>) -> Self {
        self.spec.settings.trace = Some(topic.into());
        self
    }

    /// Starts the consumer. Many calls of the handler run at the same time, each with one message. The handler returns
    /// `()`, a `Result<(), E>` or an [`Outcome`](crate::Outcome). After an error or a panic the message is delivered
    /// again, with the text of the error or panic as its [last error](Delivery::last_error).
    ///
    /// A topic with `message.type=FIFO` is still handled in order, unless the consumer broadcasts.
    ///
    /// ```no_run
    /// # async fn example(client: minimq_client::Client) -> minimq_client::Result<()> {
    /// let consumer = client.push_consumer("billing").subscribe("Orders", "*");
    /// let consumer = consumer.run(async |message| println!("{:?}", message.body())).await?;
    /// consumer.run_until(tokio::signal::ctrl_c()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn run<F, Fut, O>(self, handler: F) -> Result<PushConsumer>
    where
        F: Fn(Delivery) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = O> + Send + 'static,
        O: Into<Outcomes>,
    {
        let dead_letters = self.dead_letters();
        self.start(Box::new(move |mut deliveries| {
            // The batch size is 1. Keep a clone of the message, so that `outcomes` can record the handler's error in
            // it.
            let delivery = deliveries.swap_remove(0);
            let retained = [delivery.clone()];
            let handling = handler(delivery);
            Box::pin(async move { outcomes(&retained, handling.await, dead_letters) })
        }))
        .await
    }

    /// Starts the consumer. Each call of the handler gets up to `batch` messages of one queue. The handler may return
    /// a `Vec<Outcome>` with a result for each message.
    ///
    /// ```no_run
    /// # async fn example(client: minimq_client::Client) -> minimq_client::Result<()> {
    /// let consumer = client.push_consumer("warehouse").subscribe("Clicks", "*");
    /// let consumer = consumer.run_batched(100, async |rows| println!("{} rows", rows.len())).await?;
    /// # Ok(()) }
    /// ```
    pub async fn run_batched<F, Fut, O>(mut self, batch: usize, handler: F) -> Result<PushConsumer>
    where
        F: Fn(Vec<Delivery>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = O> + Send + 'static,
        O: Into<Outcomes>,
    {
        self.spec.settings.handler_batch = batch;
        let dead_letters = self.dead_letters();
        self.start(Box::new(move |deliveries| {
            let retained = deliveries.clone();
            let handling = handler(deliveries);
            Box::pin(async move { outcomes(&retained, handling.await, dead_letters) })
        }))
        .await
    }

    /// Starts the consumer. The messages of each queue are handled in order, one at a time. The handler returns `()`, a
    /// `Result<(), E>` or an [`OrderedOutcome`]. After an error the queue pauses, then the message is delivered again.
    ///
    /// ```no_run
    /// # async fn example(client: minimq_client::Client) -> minimq_client::Result<()> {
    /// let consumer = client.push_consumer("ledger").subscribe("Payments", "*");
    /// let consumer = consumer.run_ordered(async |message| println!("{}", message.queue_offset())).await?;
    /// # Ok(()) }
    /// ```
    pub async fn run_ordered<F, Fut, O>(mut self, handler: F) -> Result<PushConsumer>
    where
        F: Fn(Delivery) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = O> + Send + 'static,
        O: Into<OrderedOutcome>,
    {
        self.spec.settings.is_ordered = true;
        // `max_span` limits how far consumption runs ahead of a stuck message. An ordered handler never runs ahead.
        self.spec.settings.limits.span = None;
        if let Some(receiving) = &mut self.spec.settings.receiving {
            receiving.in_order = true;
            // An ordered handler retries without limit by default. With `None`, the group's limit would apply.
            self.spec.settings.max_retries.get_or_insert(i32::MAX);
        }
        let pause = self.spec.settings.suspend_time;
        self.start(Box::new(move |mut deliveries| {
            let delivery = deliveries.swap_remove(0);
            let retained = delivery.clone();
            let handling = handler(delivery);
            Box::pin(async move { ordered_outcome(retained, handling.await, pause).into() })
        }))
        .await
    }

    /// Like [`Self::run`], for a handler that returns a `Result<Outcome, E>`, so that it can both use `?` and reject or
    /// delay messages.
    ///
    /// ```no_run
    /// # use minimq_client::Outcome;
    /// # async fn example(builder: minimq_client::PushConsumerBuilder) -> minimq_client::Result<()> {
    /// let consumer = builder
    ///     .try_run(async |message| -> anyhow::Result<Outcome> {
    ///         let cents: u64 = str::from_utf8(message.body())?.parse()?;
    ///         Ok(if cents == 0 { Outcome::Reject } else { Outcome::Done })
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub async fn try_run<F, Fut, O, E>(self, handler: F) -> Result<PushConsumer>
    where
        F: Fn(Delivery) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, E>> + Send + 'static,
        O: Into<Outcomes> + 'static,
        E: Display + 'static,
    {
        self.run(move |input| wrap_fallible(handler(input))).await
    }

    /// Like [`Self::run_batched`], for a handler that returns a `Result<Vec<Outcome>, E>`.
    pub async fn try_run_batched<F, Fut, O, E>(
        self,
        batch: usize,
        handler: F,
    ) -> Result<PushConsumer>
    where
        F: Fn(Vec<Delivery>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, E>> + Send + 'static,
        O: Into<Outcomes> + 'static,
        E: Display + 'static,
    {
        self.run_batched(batch, move |input| wrap_fallible(handler(input)))
            .await
    }

    /// Like [`Self::run_ordered`], for a handler that returns a `Result<OrderedOutcome, E>`.
    pub async fn try_run_ordered<F, Fut, O, E>(self, handler: F) -> Result<PushConsumer>
    where
        F: Fn(Delivery) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, E>> + Send + 'static,
        O: Into<OrderedOutcome> + 'static,
        E: Display + 'static,
    {
        self.run_ordered(move |input| wrap_fallible(handler(input)))
            .await
    }

    fn dead_letters(&self) -> DeadLetters {
        match self.spec.settings.broadcast {
            true => DeadLetters::None,
            false => DeadLetters::Kept,
        }
    }

    async fn start(self, handler: HandlerFn) -> Result<PushConsumer> {
        let handle = self.spec.start(Some(handler)).await?;
        Ok(PushConsumer { handle })
    }
}

impl std::fmt::Debug for PushConsumerBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PushConsumerBuilder")
            .field("group", &self.spec.group)
            .finish_non_exhaustive()
    }
}

/// Calls a handler with each message. Cheap to clone. When the last clone is dropped, consumption ends in the
/// background, as after [`stop`](Self::stop).
///
/// Each message is delivered at least once. It is delivered again if its handler fails, if this process ends before
/// the offset is committed, and sometimes when the queue gets a new owner.
#[derive(Clone)]
#[must_use = "the consumer stops when its last clone is dropped"]
pub struct PushConsumer {
    handle: Arc<ConsumerHandle>,
}

impl PushConsumer {
    status_and_stop!("PushConsumer");

    /// The group.
    pub fn group(&self) -> &str {
        &self.handle.membership.group
    }

    /// Subscribes to a topic, or changes its filter. Consumption starts at once. If the filter is refused, nothing
    /// changes.
    pub async fn subscribe(&self, topic: &str, filter: impl Into<Filter>) -> Result<()> {
        self.handle.subscribe(topic, filter.into()).await
    }

    /// Cancels the subscription to a topic.
    pub async fn unsubscribe(&self, topic: &str) {
        self.handle.unsubscribe(topic).await;
    }

    /// Stops pulling. Messages that were already pulled are still handled. The consumer keeps its queues and still
    /// takes part in rebalancing.
    pub fn suspend(&self) {
        self.handle.membership.suspended.send_replace(true);
    }

    /// Continues after [`suspend`](Self::suspend).
    pub fn resume(&self) {
        self.handle.membership.suspended.send_replace(false);
    }

    /// The queues that are assigned to this consumer.
    pub fn assignment(&self) -> Vec<MessageQueue> {
        self.handle.positions().into_keys().collect()
    }

    /// The number of messages that were pulled and are not yet consumed.
    pub fn unfinished(&self) -> usize {
        self.handle.unfinished()
    }

    /// The consumer's stats since its start. Queries the brokers for the queues' end offsets to compute the lag.
    pub async fn figures(&self) -> ConsumerFigures {
        self.handle.stats().await
    }

    /// Commits the consumed messages now, and waits until the brokers have stored the offsets. Few programs need this,
    /// because the consumer commits regularly and at its stop. The call also fails if a commit was
    /// [lost](crate::Error::CommitLost) since the last call.
    pub async fn commit(&self) -> Result<()> {
        self.handle.commit().await
    }
}

impl std::fmt::Debug for PushConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PushConsumer")
            .field("group", &self.group())
            .finish_non_exhaustive()
    }
}

async fn wrap_fallible<O, E>(call: impl Future<Output = Result<O, E>>) -> FallibleOutcome<O, E> {
    FallibleOutcome(call.await)
}
