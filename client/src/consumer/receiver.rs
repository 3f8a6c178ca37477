//! [`Receiver`]: receives and acknowledges single messages.

use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;

use super::receiving::{Inbox, Taken};
use super::running::{Handle, Mode, Plan};
use super::settings::{Receiving, StartFrom};
use super::shared_methods::status_and_stop;
use crate::core::Core;
use crate::error::{Error, Result};
use crate::figures::ConsumerFigures;
use crate::filter::Filter;

/// Settings of a [`Receiver`].
#[must_use = "a receiver joins its group only with `start`"]
pub struct ReceiverBuilder {
    plan: Plan,
    receiving: Receiving,
}

impl ReceiverBuilder {
    pub(crate) fn new(core: Arc<Core>, group: String) -> Self {
        Self {
            plan: Plan::new(core, group),
            receiving: Receiving::default(),
        }
    }

    /// Subscribes to a topic, with tags or SQL. What the filter drops is passed for the whole group.
    pub fn subscribe(mut self, topic: impl Into<String>, filter: impl Into<Filter>) -> Self {
        self.plan.filters.insert(topic.into(), filter.into());
        self
    }

    /// Where a new group starts: at the [end](StartFrom::End), which is the default, or at the beginning.
    pub fn start_from(mut self, from: StartFrom) -> Self {
        self.plan.settings.from = from;
        self
    }

    /// A message that is not acknowledged within this time comes again: 30 s by default, 12 hours at most.
    pub fn invisible_for(mut self, time: Duration) -> Self {
        self.receiving.invisible = time;
        self
    }

    /// The broker extends that time for as long as this consumer lives, up to 3 hours. So each message must be acknowledged, retried or
    /// rejected. If the consumer ends, its messages come again within 2 s. Off by default.
    pub fn renew(mut self, on: bool) -> Self {
        self.receiving.renews = on;
        self
    }

    /// The group gets a message only when the earlier ones of its [message group](crate::Producer::send_in_group) are acknowledged, or dead
    /// letters. Messages without one keep the order of their queue. A group with `consumeMessageOrderly` does so anyway.
    pub fn in_order(mut self, on: bool) -> Self {
        self.receiving.in_order = on;
        self
    }

    /// How often a message comes again before it becomes a dead letter. Default: the group's `retryMaxTimes`.
    pub fn max_retries(mut self, retries: i32) -> Self {
        self.plan.settings.max_retries = Some(retries.max(0));
        self
    }

    /// While the bodies of the messages that exist in this process have this many bytes, a call gets only one compressed message from
    /// each broker: 100 MiB by default.
    pub fn max_held_bytes(mut self, bytes: usize) -> Self {
        self.plan.settings.limits.bytes = bytes;
        self
    }

    /// Joins the group.
    pub async fn start(mut self) -> Result<Receiver> {
        if self.plan.filters.is_empty() {
            return Err(Error::invalid("receiver", "it needs a subscription"));
        }
        self.plan.settings.receiving = Some(self.receiving);
        let handle = self.plan.start(None).await?;
        let Mode::Receiving(inbox) = &handle.mode else {
            unreachable!("its settings say that it receives")
        };
        Ok(Receiver {
            inbox: inbox.clone(),
            handle,
        })
    }
}

impl std::fmt::Debug for ReceiverBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReceiverBuilder")
            .field("group", &self.plan.group)
            .finish_non_exhaustive()
    }
}

/// Receives single messages. Any member of the group may get any message, so there can be more members than queues, and a slow message
/// holds up no other. Cheap to clone; when the last clone is dropped, it leaves the group.
///
/// ```no_run
/// # async fn example(client: minimq_client::Client) -> minimq_client::Result<()> {
/// use std::time::Duration;
///
/// let receiver = client.receiver("thumbnails").subscribe("Uploads", "*").start().await?;
/// for message in receiver.receive(10, Duration::from_secs(20)).await? {
///     match message.body().is_empty() {
///         true => message.retry_after(Duration::from_secs(60)).await?,
///         false => message.ack().await?,
///     }
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use = "the receiver leaves its group when its last clone is dropped"]
pub struct Receiver {
    handle: Arc<Handle>,
    inbox: Arc<Inbox>,
}

impl Receiver {
    status_and_stop!("Receiver");

    /// Returns as soon as there are messages, with at most `most`; a broker gives 32 at a time. Returns none if none has come within
    /// `wait`. While brokers are away it keeps trying for that time. Dropping the future loses nothing.
    ///
    /// It asks all brokers at once. Messages that no call takes within 100 ms go back to their broker, and lose no attempt.
    pub async fn receive(&self, most: usize, wait: Duration) -> Result<Vec<Taken>> {
        if most == 0 {
            return Err(Error::invalid("most", "must be at least 1"));
        }
        self.inbox.receive(most, wait).await
    }

    /// Acknowledges messages of this receiver, with one request for each broker. If one is stale, the others are acknowledged all the same.
    pub async fn ack_all(&self, messages: &[Taken]) -> Result<()> {
        self.inbox.acknowledge(messages).await
    }

    /// The messages as a stream, which ends with the shutdown. It asks for one message at a time, so that none waits here while its
    /// invisible time runs. After an error it goes on.
    ///
    /// ```no_run
    /// # async fn example(receiver: minimq_client::Receiver) -> minimq_client::Result<()> {
    /// use minimq_client::StreamExt;
    ///
    /// let mut messages = receiver.messages();
    /// while let Some(message) = messages.next().await {
    ///     let message = message?;
    ///     println!("{:?}", message.body());
    ///     message.ack().await?;
    /// }
    /// # Ok(()) }
    /// ```
    pub fn messages(&self) -> impl Stream<Item = Result<Taken>> + Send + Unpin + use<> {
        Box::pin(futures_util::stream::unfold(
            self.clone(),
            |receiver| async move {
                loop {
                    match receiver
                        .receive(1, receiver.handle.membership.settings.pull_hold)
                        .await
                        .map(|mut some| some.pop())
                    {
                        Ok(None) => {}
                        Err(Error::Closed) => return None,
                        Ok(Some(message)) => return Some((Ok(message), receiver)),
                        Err(error) => return Some((Err(error), receiver)),
                    }
                }
            },
        ))
    }

    /// What this consumer has done since its start. The lag is that of the whole group.
    pub async fn figures(&self) -> ConsumerFigures {
        self.handle.figures().await
    }

    /// As [`stop`](Self::stop), without its result. Both give back the messages that [`receive`](Self::receive) has not returned yet.
    pub async fn shutdown(&self) {
        _ = self.stop().await;
    }
}

impl std::fmt::Debug for Receiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Receiver")
            .field("group", &self.handle.membership.group)
            .finish_non_exhaustive()
    }
}
