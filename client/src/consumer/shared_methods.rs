//! Macros for the public methods that several consumer types or their builders share.

/// The settings that push and pull consumers share.
macro_rules! shared_settings {
    () => {
        /// Subscribes to a topic. Can be called for several topics. A second call for the same topic replaces the
        /// first.
        pub fn subscribe(mut self, topic: impl Into<String>, filter: impl Into<Filter>) -> Self {
            self.spec.filters.insert(topic.into(), filter.into());
            self
        }

        /// Every member gets every message. Offsets are stored in a file on this machine, and the member retries
        /// failed messages itself. Off by default: members share the queues.
        ///
        /// If a machine runs several members, give each client a [name](crate::ClientBuilder::instance) that stays the
        /// same across restarts, so that it finds its offset file again.
        pub fn broadcast(mut self, on: bool) -> Self {
            self.spec.settings.broadcast = on;
            self
        }

        /// Where a new group starts. Default: [`StartFrom::Beginning`], or [`StartFrom::End`] for a broadcasting member.
        pub fn start_from(mut self, from: StartFrom) -> Self {
            self.spec.settings.from = Some(from);
            self
        }

        /// How members share the queues. Default: [`Allocation::Average`].
        pub fn allocation(mut self, allocation: Allocation) -> Self {
            self.spec.settings.allocation = allocation;
            self
        }

        /// How many messages a pull requests. The default is 256, or fewer if `max_held_messages` is low.
        pub fn pull_batch(mut self, messages: i32) -> Self {
            self.spec.settings.pull_batch = Some(messages);
            self
        }

        /// Pulling pauses when this many messages of a queue are not consumed yet: 1000 by default.
        pub fn max_held_messages(mut self, messages: usize) -> Self {
            self.spec.settings.limits.messages = messages;
            self
        }

        /// The memory budget for the bodies of unconsumed messages: 100 MiB by default. Fetching and decompression
        /// pause while it is used up. One decompressed body, or one answer of a broker, may exceed it. If the consumer
        /// has several queues, they share the budget, and each takes at most half.
        pub fn max_held_bytes(mut self, bytes: usize) -> Self {
            self.spec.settings.limits.bytes = bytes;
            self
        }

        /// Pulling pauses when the first and the last unconsumed message of a queue are this far apart: 2000 offsets
        /// by default. Does not apply to ordered consumption.
        pub fn max_span(mut self, offsets: i64) -> Self {
            self.spec.settings.limits.span = Some(offsets);
            self
        }

        /// Pause after each pull that returned messages. None by default.
        pub fn pull_pause(mut self, pause: Duration) -> Self {
            self.spec.settings.pull_pause = pause;
            self
        }

        /// How long brokers may hold a pull if there are no messages: 15 s by default.
        pub fn pull_hold(mut self, hold: Duration) -> Self {
            self.spec.settings.pull_hold = hold.min(super::settings::MAX_HOLD);
            self
        }

        /// The interval between offset commits: 5 s by default, and at least 10 ms. Offsets are also committed at
        /// the stop.
        pub fn commit_every(mut self, period: Duration) -> Self {
            self.spec.settings.commit_every = period.max(super::settings::MIN_PERIOD);
            self
        }

        /// The interval between rebalances, in addition to those triggered by brokers: 20 s by default, and at least 10
        /// ms.
        pub fn rebalance_every(mut self, period: Duration) -> Self {
            self.spec.settings.rebalance_every = period.max(super::settings::MIN_PERIOD);
            self
        }

        /// How long a stop or a rebalance waits for running handlers. After that the handlers are cancelled, and their
        /// messages are delivered again. A pull consumer waits this long for the messages that the application has
        /// polled. Choose a time longer than your longest job.
        ///
        /// By default these waits take up to 10 s, except that a rebalance lets handlers run until their
        /// [timeout](crate::PushConsumerBuilder::handler_timeout).
        pub fn drain(mut self, time: Duration) -> Self {
            self.spec.settings.drain = Some(time);
            self
        }

        /// Sets a callback that runs when this consumer's queues in a topic have changed. It gets the topic and all
        /// queues that the consumer now has there, and must not block.
        pub fn on_assignment(
            mut self,
            callback: impl Fn(&str, &[MessageQueue]) + Send + Sync + 'static,
        ) -> Self {
            self.spec.settings.on_assignment = Some(Arc::new(callback));
            self
        }
    };
}
pub(super) use shared_settings;

/// The methods of every running consumer. `$kind` is the name of its type.
macro_rules! status_and_stop {
    ($kind:literal) => {
        /// Waits until the consumer has tried all its queues or brokers, and [is
        /// ready](crate::ConsumerStatus::is_ready). While no broker has its topics, it keeps waiting, so add a timeout
        /// if you consider that an error.
        ///
        /// You need not wait for this before producers send messages. Safe to cancel.
        ///
        /// # Errors
        /// Fails on a problem that is not transient, such as a wrong secret. The consumer still keeps trying.
        ///
        /// ```no_run
        #[doc = concat!("# async fn example(consumer: minimq_client::", $kind, ") {")]
        /// if let Err(error) = consumer.ready().await {
        ///     eprintln!("cannot consume ({:?}): {error}", error.kind());
        /// }
        /// # }
        /// ```
        pub async fn ready(&self) -> Result<()> {
            self.handle.membership.health.ready().await
        }

        /// The consumer's current state and problems. No request is sent, so this suits a readiness probe.
        ///
        /// ```no_run
        #[doc = concat!("# fn example(consumer: minimq_client::", $kind, ") {")]
        /// for problem in consumer.status().problems {
        ///     eprintln!("{problem}");
        /// }
        /// # }
        /// ```
        #[must_use]
        pub fn status(&self) -> super::status::ConsumerStatus {
            self.handle.membership.status()
        }

        /// A stream that begins with the present state and problems, and then reports each change.
        ///
        /// ```no_run
        #[doc = concat!("# async fn example(consumer: minimq_client::", $kind, ") {")]
        /// let mut events = consumer.events();
        /// while let Some(event) = events.next().await {
        ///     println!("{event:?}");
        /// }
        /// # }
        /// ```
        pub fn events(&self) -> super::status::ConsumerEvents {
            self.handle.membership.health.events()
        }

        /// Stops the consumer and all its clones. It hands out no further message, and gives running jobs the [drain
        /// time](crate::PushConsumerBuilder::drain) to finish. Those are the calls of a handler, and the unfinished
        /// messages that your own loop still holds. Then it commits what is finished, and leaves the group. All other
        /// messages are delivered again.
        ///
        /// The stop runs in its own task. It goes on if this call is cancelled, and every caller waits for its end.
        ///
        /// # Errors
        /// Fails with [`Error::CommitLost`](crate::Error::CommitLost) if consumed messages may be delivered again. The
        /// consumer has stopped all the same.
        pub async fn stop(&self) -> Result<()> {
            self.handle.stop().await
        }

        /// Waits for the signal, and then calls [`stop`](Self::stop). It also returns if something else stops the
        /// consumer.
        ///
        /// ```no_run
        #[doc = concat!("# async fn example(consumer: minimq_client::", $kind, ") -> minimq_client::Result<()> {")]
        /// consumer.run_until(tokio::signal::ctrl_c()).await?;
        /// # Ok(()) }
        /// ```
        pub async fn run_until(&self, signal: impl Future) -> Result<()> {
            let stopping = &self.handle.membership.stopping;
            stopping.run_until_cancelled(signal).await;
            self.stop().await
        }
    };
}
pub(super) use status_and_stop;
