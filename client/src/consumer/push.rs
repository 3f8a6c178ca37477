//! [`PushConsumer`]: calls a handler with each message.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::MessageQueue;
use minimq_protocol::name;

use super::engine::{Engine, Handler, Mode, OrderedHandler, Start};
use super::failure::{ordered_outcome, outcomes};
use super::member::Handle;
use super::outcome::{OrderedOutcome, Outcomes, Tried};
use super::settings::{Receiving, Settings, StartFrom};
use crate::Delivery;
use crate::core::Core;
use crate::error::Result;
use crate::figures::ConsumerFigures;
use crate::filter::{Filter, Subscription};
use crate::hooks::ConsumeHook;
use crate::rebalance::Allocation;

/// The settings that push and pull consumers share.
macro_rules! shared_settings {
    () => {
        /// Subscribes to a topic. Can be called for several topics. A second call for the same topic replaces the
        /// first.
        pub fn subscribe(mut self, topic: impl Into<String>, filter: impl Into<Filter>) -> Self {
            let topic = topic.into();
            self.subscriptions.retain(|(known, _)| *known != topic);
            self.subscriptions.push((topic, filter.into()));
            self
        }

        /// Every member gets every message. Offsets are stored in a file on this machine, and failed messages are not
        /// delivered again. Off by default: members share the queues.
        pub fn broadcast(mut self, on: bool) -> Self {
            self.settings.broadcast = on;
            self
        }

        /// Where the group starts in queues that it has never consumed. Default: [`StartFrom::End`].
        pub fn start_from(mut self, from: StartFrom) -> Self {
            self.settings.from = from;
            self
        }

        /// How members share the queues. Default: [`Allocation::Average`].
        pub fn allocation(mut self, allocation: Allocation) -> Self {
            self.settings.allocation = allocation;
            self
        }

        /// How many messages a pull requests: 256 by default, and fewer with a low limit of held messages.
        pub fn pull_batch(mut self, messages: i32) -> Self {
            self.settings.pull_batch = Some(messages);
            self
        }

        /// Pulling pauses when this many messages of a queue are not consumed yet: 1000 by default.
        pub fn max_held_messages(mut self, messages: usize) -> Self {
            self.settings.limits.messages = messages;
            self
        }

        /// Pulling pauses when unconsumed messages of a queue have this many bytes: 100 MiB by default.
        pub fn max_held_bytes(mut self, bytes: usize) -> Self {
            self.settings.limits.bytes = bytes;
            self
        }

        /// Pulling pauses when the first and the last unconsumed message of a queue are this far apart: 2000 offsets
        /// by default. Does not apply to ordered consumption.
        pub fn max_span(mut self, offsets: i64) -> Self {
            self.settings.limits.span = Some(offsets);
            self
        }

        /// Pause after each pull that returned messages. None by default.
        pub fn pull_pause(mut self, pause: Duration) -> Self {
            self.settings.pull_pause = pause;
            self
        }

        /// How long brokers may hold a pull if there are no messages: 15 s by default.
        pub fn pull_hold(mut self, hold: Duration) -> Self {
            self.settings.pull_hold = hold;
            self
        }

        /// How often offsets are committed: every 5 s by default. Shutdown commits the last ones.
        pub fn commit_every(mut self, period: Duration) -> Self {
            self.settings.commit_every = period;
            self
        }

        /// How often queues are shared, in addition to notifications from brokers: every 20 s by default.
        pub fn rebalance_every(mut self, period: Duration) -> Self {
            self.settings.rebalance_every = period;
            self
        }

        /// How long a shutdown waits for running handlers: 10 s by default.
        pub fn drain(mut self, time: Duration) -> Self {
            self.settings.drain = time;
            self
        }

        /// Called when the queues of this consumer in a topic have changed, with the topic and all its queues. Must
        /// not block.
        pub fn on_assignment(
            mut self,
            callback: impl Fn(&str, &[MessageQueue]) + Send + Sync + 'static,
        ) -> Self {
            self.settings.on_assignment = Some(Arc::new(callback));
            self
        }
    };
}
pub(super) use shared_settings;

/// Settings of a [`PushConsumer`]. One of three methods starts it, depending on the kind of handler.
pub struct PushConsumerBuilder {
    core: Arc<Core>,
    group: String,
    settings: Settings,
    subscriptions: Vec<(String, Filter)>,
}

impl PushConsumerBuilder {
    pub(crate) fn new(core: Arc<Core>, group: String) -> Self {
        Self {
            core,
            group,
            settings: Settings::default(),
            subscriptions: Vec::new(),
        }
    }

    shared_settings!();

    /// Receives and acknowledges single messages, as a [`Receiver`](crate::Receiver) does, instead of owning queues. The broker hides a
    /// message while its handler runs. A failed one comes again by the group's policy, and for concurrent handlers the default of
    /// `max_retries` is the group's. An ordered handler gets each [message group](crate::Producer::send_in_group) in order, and different
    /// ones at the same time. The text of a handler's error reaches the dead letter, but not the next attempt.
    ///
    /// The settings about queues, offsets and held messages do not apply. Off by default.
    pub fn receiving(mut self, on: bool) -> Self {
        self.settings.receiving = on.then(|| Receiving {
            renews: true,
            ..Receiving::default()
        });
        self
    }

    /// How many handlers run at the same time, for all queues together: 20 by default.
    pub fn concurrency(mut self, handlers: usize) -> Self {
        self.settings.concurrency = handlers;
        self
    }

    /// A concurrent handler that takes longer is stopped, and its messages are delivered again: 15 min by default.
    pub fn handler_timeout(mut self, timeout: Duration) -> Self {
        self.settings.handler_timeout = timeout;
        self
    }

    /// How often a failed message is delivered again before it becomes a dead letter. Default: 16 for concurrent
    /// handlers, unlimited for ordered ones.
    pub fn max_retries(mut self, retries: i32) -> Self {
        self.settings.max_retries = Some(retries.max(0));
        self
    }

    /// How long a queue pauses after [`OrderedOutcome::Suspend`]: 1 s by default.
    pub fn suspend_for(mut self, time: Duration) -> Self {
        self.settings.suspend = time;
        self
    }

    /// Adds a hook. Hooks run in the order in which they were added.
    pub fn hook(mut self, hook: impl ConsumeHook + 'static) -> Self {
        self.settings.hooks.push(Arc::new(hook));
        self
    }

    /// Records consumed messages and their results in the topic `RMQ_SYS_TRACE_TOPIC`. Off by default.
    pub fn trace(mut self, on: bool) -> Self {
        self.settings.trace = on.then(String::new);
        self
    }

    /// As [`trace`](Self::trace), but records in this topic.
    pub fn trace_to(mut self, topic: impl Into<String>) -> Self {
        self.settings.trace = Some(topic.into());
        self
    }

    /// Starts the consumer. Many calls of the handler run at the same time, each with one message. The handler
    /// returns `()`, a `Result<(), E>` or an [`Outcome`](crate::Outcome). After an error or a panic the message is
    /// delivered again, with the text as its [last error](Delivery::last_error).
    pub async fn run<F, Fut, O>(self, handler: F) -> Result<PushConsumer>
    where
        F: Fn(Delivery) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = O> + Send + 'static,
        O: Into<Outcomes>,
    {
        let handler = Arc::new(handler);
        let handler: Handler = Arc::new(move |deliveries: Vec<Delivery>| {
            let handler = handler.clone();
            Box::pin(async move {
                let mut deliveries = deliveries.into_iter();
                match deliveries.next() {
                    Some(delivery) => {
                        let failures = [delivery.failure.clone()];
                        outcomes(&failures, handler(delivery).await)
                    }
                    None => ().into(),
                }
            })
        });
        self.start(Mode::Concurrent(handler)).await
    }

    /// Starts the consumer. Each call of the handler gets up to `batch` messages of one queue. The handler may return
    /// a `Vec<Outcome>` with a result for each message.
    pub async fn run_batched<F, Fut, O>(mut self, batch: usize, handler: F) -> Result<PushConsumer>
    where
        F: Fn(Vec<Delivery>) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = O> + Send + 'static,
        O: Into<Outcomes>,
    {
        self.settings.handler_batch = batch;
        let handler = Arc::new(handler);
        let handler: Handler = Arc::new(move |deliveries: Vec<Delivery>| {
            let handler = handler.clone();
            let failures: Vec<_> = deliveries.iter().map(|one| one.failure.clone()).collect();
            Box::pin(async move { outcomes(&failures, handler(deliveries).await) })
        });
        self.start(Mode::Concurrent(handler)).await
    }

    /// Starts the consumer. The messages of each queue are handled in order, one at a time. The handler returns `()`,
    /// a `Result<(), E>` or an [`OrderedOutcome`]. After an error the queue pauses, then the message is delivered again.
    pub async fn run_ordered<F, Fut, O>(mut self, handler: F) -> Result<PushConsumer>
    where
        F: Fn(Delivery) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = O> + Send + 'static,
        O: Into<OrderedOutcome>,
    {
        self.settings.limits.span = None;
        if let Some(receiving) = &mut self.settings.receiving {
            receiving.in_order = true;
            self.settings.max_retries.get_or_insert(i32::MAX);
        }
        let handler = Arc::new(handler);
        let handler: OrderedHandler = Arc::new(move |delivery: Delivery| {
            let handler = handler.clone();
            Box::pin(
                async move { ordered_outcome(delivery.failure.clone(), handler(delivery).await) },
            )
        });
        self.start(Mode::Ordered(handler)).await
    }

    /// Like [`Self::run`], for a handler that returns a `Result<Outcome, E>`.
    pub async fn try_run<F, Fut, O, E>(self, handler: F) -> Result<PushConsumer>
    where
        F: Fn(Delivery) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<O, E>> + Send + 'static,
        O: Into<Outcomes> + 'static,
        E: Display + 'static,
    {
        self.run(move |given| tried(handler(given))).await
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
        self.run_batched(batch, move |given| tried(handler(given)))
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
        self.run_ordered(move |given| tried(handler(given))).await
    }

    async fn start(self, mode: Mode) -> Result<PushConsumer> {
        let handle = Engine::start(Start {
            core: self.core,
            group: self.group,
            settings: self.settings,
            mode,
            subscriptions: self.subscriptions,
            fixed: None,
        })
        .await?;
        Ok(PushConsumer {
            handle: Arc::new(handle),
        })
    }
}

impl std::fmt::Debug for PushConsumerBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PushConsumerBuilder")
            .field("group", &self.group)
            .finish_non_exhaustive()
    }
}

/// Calls a handler with each message. Cheap to clone. When the last clone is dropped, consumption ends in the
/// background, as after [`shutdown`](Self::shutdown).
///
/// Each message is delivered at least once. It is delivered again if its handler fails, if this process ends before
/// the offset is committed, and sometimes when the queue gets a new owner. All members of a group must have the same
/// subscriptions.
#[derive(Clone)]
pub struct PushConsumer {
    handle: Arc<Handle>,
}

impl PushConsumer {
    fn engine(&self) -> &Arc<Engine> {
        &self.handle.0
    }

    /// The group.
    pub fn group(&self) -> &str {
        &self.engine().group
    }

    /// Subscribes to a topic, or changes its filter. Consumption starts at once. If the filter is refused, nothing
    /// changes.
    pub async fn subscribe(&self, topic: &str, filter: impl Into<Filter>) -> Result<()> {
        self.engine().subscribe(topic, filter.into()).await
    }

    /// Cancels the subscription to a topic.
    pub async fn unsubscribe(&self, topic: &str) {
        let engine = self.engine();
        engine
            .subscriptions
            .write()
            .remove(&engine.core.wrap(topic));
        engine.core.heartbeat().await;
        engine.want_rebalance();
    }

    /// Stops pulling. Messages that were already pulled are still handled. Queues stay assigned.
    pub fn suspend(&self) {
        self.engine().suspend();
    }

    /// Continues after [`suspend`](Self::suspend).
    pub fn resume(&self) {
        self.engine().resume();
    }

    /// The queues that are assigned to this consumer.
    pub fn assignment(&self) -> Vec<MessageQueue> {
        self.engine().queues.lock().keys().cloned().collect()
    }

    /// The number of messages that were pulled and are not yet consumed.
    pub fn unfinished(&self) -> usize {
        self.engine()
            .queues
            .lock()
            .values()
            .map(|queue| queue.messages.lock().len())
            .fold(self.engine().inbox.unsettled(), usize::saturating_add)
    }

    /// What this consumer has done since its start. For the lag it asks the brokers where its queues end.
    pub async fn figures(&self) -> ConsumerFigures {
        self.engine().figures().await
    }

    /// Commits the consumed messages and waits until the brokers have stored the offsets.
    pub async fn commit(&self) {
        self.engine().commit_all(true).await;
    }

    /// Stops pulling, waits for running handlers, commits, unlocks the queues, and leaves the group.
    pub async fn shutdown(&self) {
        self.engine().stop().await;
    }
}

impl std::fmt::Debug for PushConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PushConsumer")
            .field("group", &self.group())
            .finish_non_exhaustive()
    }
}

impl Engine {
    /// Adds or changes a subscription of a running consumer: fetches the route, has a broker check the filter, sends
    /// a heartbeat and shares the queues, all at once.
    pub(crate) async fn subscribe(&self, topic: &str, filter: Filter) -> Result<()> {
        let topic = self.core.wrap(topic);
        name::check_topic(&topic)?;
        let subscription = Arc::new(Subscription::new(topic.clone(), filter)?);
        if let Err(error) = self.core.route(&topic).await {
            tracing::warn!(%topic, %error, "the topic is consumed once its route is known");
        }
        if let Err(refused) = self.check_filter(&subscription).await {
            // Some filter servers may have accepted the new filter, so send them the old one again.
            self.core.heartbeat().await;
            return Err(refused);
        }
        {
            let mut subscriptions = self.subscriptions.write();
            if let Some(old) = subscriptions.get(&topic) {
                subscription.supersede(old);
            }
            subscriptions.insert(topic, subscription);
        }
        self.core.heartbeat().await;
        self.want_rebalance();
        Ok(())
    }
}

async fn tried<O, E>(call: impl Future<Output = Result<O, E>>) -> Tried<O, E> {
    Tried(call.await)
}
