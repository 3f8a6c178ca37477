//! [`PullConsumer`]: the application requests messages, with [`poll`](PullConsumer::poll) or as a stream in which it
//! acknowledges each message (`DefaultLitePullConsumerImpl` of RocketMQ 4.9.8).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::MessageQueue;

use super::pulling::{Assignment, OFFSET_TIMEOUT, Poller};
use super::running::{ConsumerHandle, ConsumerSpec, Mode};
use super::settings::StartFrom;
use super::shared_methods::{shared_settings, status_and_stop};
use super::status::ConsumerPart;
use super::stream::MessageStream;
use crate::connection::core::Core;
use crate::connection::queue_offsets::OffsetSource;
use crate::consumer::rebalance::Allocation;
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;
use crate::message::filter::Filter;
use crate::observing::stats::ConsumerFigures;

/// Settings of a [`PullConsumer`], and how to start it.
#[must_use = "a consumer starts only with `start`"]
pub struct PullConsumerBuilder {
    spec: ConsumerSpec,
    auto_commit: bool,
    max_polled: usize,
}

impl PullConsumerBuilder {
    pub(crate) fn new(core: Arc<Core>, group: String) -> Self {
        Self {
            spec: ConsumerSpec::new(core, group),
            auto_commit: true,
            max_polled: 32,
        }
    }

    shared_settings!();

    /// Consumes exactly these queues instead of sharing the subscribed topics with the group. Subscriptions then only
    /// filter messages.
    pub fn assign(mut self, queues: impl IntoIterator<Item = MessageQueue>) -> Self {
        let queues = queues
            .into_iter()
            .map(|queue| with_namespace(&self.spec.core, &queue));
        self.spec
            .manual_queues
            .get_or_insert_default()
            .extend(queues);
        self
    }

    /// Whether each poll marks the messages of the previous poll as consumed. On by default. If it is off, only
    /// [`PullConsumer::commit`] marks them.
    pub fn auto_commit(mut self, on: bool) -> Self {
        self.auto_commit = on;
        self
    }

    /// Limit of the messages that a poll returns: 32 by default.
    pub fn max_polled(mut self, messages: usize) -> Self {
        self.max_polled = messages.max(1);
        self
    }

    /// Starts the consumer.
    pub async fn start(self) -> Result<PullConsumer> {
        let handler = None;
        let handle = self.spec.start(handler).await?;
        let Mode::Pulling(assignment) = &handle.mode else {
            unreachable!("its builder has no setting for receiving")
        };
        Ok(PullConsumer {
            poller: Poller::new(assignment.clone()),
            handle,
            auto_commit: self.auto_commit,
            max_polled: self.max_polled,
        })
    }
}

impl std::fmt::Debug for PullConsumerBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PullConsumerBuilder")
            .field("group", &self.spec.group)
            .finish_non_exhaustive()
    }
}

/// A consumer that the application polls. Cheap to clone. When the last clone is dropped, it ends as after
/// [`stop`](Self::stop).
///
/// Polled messages are committed only once they are marked as consumed, by default at the next poll. Each clone marks
/// the messages that it has polled itself, so give each worker one clone for all its polls. If a clone is dropped, its
/// unmarked messages go to the other clones.
#[derive(Clone)]
#[must_use = "the consumer stops when its last clone is dropped"]
pub struct PullConsumer {
    /// Declared before `poller`, so that dropping the last clone stops the consumer before the poller can release its
    /// unconsumed messages for redelivery.
    handle: Arc<ConsumerHandle>,
    poller: Poller,
    auto_commit: bool,
    max_polled: usize,
}

impl PullConsumer {
    status_and_stop!("PullConsumer");

    fn core(&self) -> &Core {
        &self.handle.membership.core
    }

    fn queue_assignment(&self) -> &Arc<Assignment> {
        &self.poller.assignment
    }

    /// The group.
    pub fn group(&self) -> &str {
        &self.handle.membership.group
    }

    /// Returns messages of one queue. Waits for up to `timeout` if there are none. With automatic commit, this marks
    /// the messages of the previous poll as consumed, so call it only when they have been processed. Safe to cancel.
    ///
    /// # Errors
    /// Fails if the consumer has stopped, or if it has no messages and is refused for a wrong secret or a missing right.
    ///
    /// ```no_run
    /// # async fn example(consumer: minimq_client::PullConsumer) -> minimq_client::Result<()> {
    /// # use std::time::Duration;
    /// # async fn process(message: minimq_client::Delivery) {}
    /// let work = async {
    ///     while let Ok(messages) = consumer.poll(Duration::from_secs(1)).await {
    ///         for message in messages {
    ///             process(message).await;
    ///         }
    ///     }
    /// };
    /// let ((), stopped) = tokio::join!(work, consumer.run_until(tokio::signal::ctrl_c()));
    /// stopped?;
    /// # Ok(()) }
    /// ```
    pub async fn poll(&self, timeout: Duration) -> Result<Vec<Delivery>> {
        if self.auto_commit {
            self.poller.finish();
        }
        self.poller.poll(self.max_polled, timeout).await
    }

    /// Marks the messages that this clone has polled as consumed, and waits until the brokers have stored the offsets.
    ///
    /// # Errors
    /// Fails if an offset was not stored. The error is [`Error::CommitLost`] if the queue has gone to another member,
    /// which gets the messages again.
    pub async fn commit(&self) -> Result<()> {
        self.poller.finish();
        self.handle.commit().await
    }

    /// The messages as a stream. Each must be acknowledged. Cannot be combined with [`poll`](Self::poll). Ends with
    /// the consumer.
    ///
    /// ```no_run
    /// # async fn example(consumer: minimq_client::PullConsumer) -> minimq_client::Result<()> {
    /// let mut messages = consumer.messages();
    /// while let Some(message) = messages.next().await {
    ///     println!("{:?}", message.body());
    ///     message.ack();
    /// }
    /// # Ok(()) }
    /// ```
    pub fn messages(&self) -> MessageStream {
        MessageStream::new(self.handle.clone(), self.poller.assignment.clone())
    }

    /// Subscribes the running consumer to a topic.
    pub async fn subscribe(&self, topic: &str, filter: impl Into<Filter>) -> Result<()> {
        self.handle.subscribe(topic, filter.into()).await
    }

    /// The queues that are being consumed.
    pub fn assignment(&self) -> Vec<MessageQueue> {
        self.handle.positions().into_keys().collect()
    }

    /// The queues that have a [problem](Self::status), such as a failed pull, with the reason. The consumer keeps
    /// trying.
    pub fn failing(&self) -> Vec<(MessageQueue, Error)> {
        let problems = self.status().problems.into_iter();
        problems
            .filter_map(|problem| match problem.part {
                ConsumerPart::Queue(queue) => Some((queue, problem.error)),
                _ => None,
            })
            .collect()
    }

    /// Replaces the queues set with [`PullConsumerBuilder::assign`].
    pub fn assign(&self, queues: impl IntoIterator<Item = MessageQueue>) -> Result<()> {
        if !self.queue_assignment().is_manual {
            return Err(Error::invalid(
                "assign",
                "this consumer gets its queues by subscription",
            ));
        }
        let queues = queues
            .into_iter()
            .map(|queue| with_namespace(self.core(), &queue));
        self.queue_assignment().replace_all(queues.collect());
        Ok(())
    }

    /// Adds the client's namespace. Fails if the queue is not assigned to this consumer.
    fn resolve_assigned(&self, queue: &MessageQueue) -> Result<MessageQueue> {
        let queue = with_namespace(self.core(), queue);
        self.queue_assignment().check_assigned(&queue)?;
        Ok(queue)
    }

    /// Continues at an offset, which must be within the queue. Discards messages that were already pulled.
    ///
    /// ```no_run
    /// # async fn example(client: minimq_client::Client) -> minimq_client::Result<()> {
    /// # let offset_in_database = 17;
    /// let queue = minimq_client::MessageQueue::new("Orders", "broker-a", 0);
    /// let consumer = client.pull_consumer("export").assign([queue.clone()]).start().await?;
    /// consumer.seek(&queue, offset_in_database).await?;
    /// # Ok(()) }
    /// ```
    pub async fn seek(&self, queue: &MessageQueue, offset: i64) -> Result<()> {
        let assigned = self.resolve_assigned(queue)?;
        let min = self
            .core()
            .min_offset(OffsetSource::Master, &assigned, OFFSET_TIMEOUT)
            .await?;
        let max = self
            .core()
            .max_offset(OffsetSource::Master, &assigned, OFFSET_TIMEOUT)
            .await?;
        if !(min..=max).contains(&offset) {
            return Err(Error::invalid(
                "offset",
                format!("{offset} is outside of {queue}, which goes from {min} to {max}"),
            ));
        }
        self.queue_assignment().seek(&assigned, offset).await
    }

    /// Continues at the first message.
    pub async fn seek_to_begin(&self, queue: &MessageQueue) -> Result<()> {
        let assigned = self.resolve_assigned(queue)?;
        let offset = self
            .core()
            .min_offset(OffsetSource::Master, &assigned, OFFSET_TIMEOUT)
            .await?;
        self.queue_assignment().seek(&assigned, offset).await
    }

    /// Continues at the end, with new messages only.
    pub async fn seek_to_end(&self, queue: &MessageQueue) -> Result<()> {
        let assigned = self.resolve_assigned(queue)?;
        let offset = self
            .core()
            .max_offset(OffsetSource::Master, &assigned, OFFSET_TIMEOUT)
            .await?;
        self.queue_assignment().seek(&assigned, offset).await
    }

    /// Stops pulling these queues. Messages that were already pulled are still returned.
    pub fn pause(&self, queues: &[MessageQueue]) -> Result<()> {
        queues.iter().try_for_each(|queue| {
            self.queue_assignment()
                .set_paused(&with_namespace(self.core(), queue), true)
        })
    }

    /// Continues to pull these queues.
    pub fn resume(&self, queues: &[MessageQueue]) -> Result<()> {
        queues.iter().try_for_each(|queue| {
            self.queue_assignment()
                .set_paused(&with_namespace(self.core(), queue), false)
        })
    }

    /// For each queue, the offset that would be committed now.
    pub fn positions(&self) -> BTreeMap<MessageQueue, i64> {
        self.handle.positions()
    }

    /// The group's committed offset in a queue, or `None` if it has none.
    pub async fn committed(&self, queue: &MessageQueue) -> Result<Option<i64>> {
        self.queue_assignment()
            .committed(&with_namespace(self.core(), queue))
            .await
    }

    /// The offset of a queue's first message that was stored at or after `timestamp`, in ms since 1970. If all messages
    /// are older, the offset of the last message.
    pub async fn offset_for_time(&self, queue: &MessageQueue, timestamp: i64) -> Result<i64> {
        let queue = with_namespace(self.core(), queue);
        let first_offset = self
            .core()
            .first_offset_since(&queue, timestamp, OFFSET_TIMEOUT)
            .await?;
        let max_offset = self
            .core()
            .max_offset(OffsetSource::Master, &queue, OFFSET_TIMEOUT)
            .await?;
        if first_offset < max_offset {
            return Ok(first_offset);
        }
        // All messages are older. A search without a boundary type returns the nearest message, which is the last one.
        self.core()
            .offset_at(
                OffsetSource::Master,
                &queue,
                timestamp,
                None,
                OFFSET_TIMEOUT,
            )
            .await
    }

    /// All queues of a topic.
    pub async fn queues(&self, topic: &str) -> Result<Vec<MessageQueue>> {
        let core = self.core();
        Ok(core
            .fetch_route(&core.add_namespace(topic))
            .await?
            .readable
            .to_vec())
    }

    /// The consumer's stats since its start. Queries the brokers for the queues' end offsets to compute the lag.
    pub async fn figures(&self) -> ConsumerFigures {
        self.handle.stats().await
    }
}

fn with_namespace(core: &Core, queue: &MessageQueue) -> MessageQueue {
    MessageQueue::new(
        core.add_namespace(&queue.topic),
        &*queue.broker_name,
        queue.queue_id,
    )
}

impl std::fmt::Debug for PullConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PullConsumer")
            .field("group", &self.group())
            .finish_non_exhaustive()
    }
}
