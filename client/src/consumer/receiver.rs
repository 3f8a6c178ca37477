//! [`Receiver`] and its builder.

use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;

use super::receiving::{Inbox, Taken};
use super::running::{ConsumerHandle, ConsumerSpec, Mode};
use super::settings::{ReceiveSettings, StartFrom};
use super::shared_methods::status_and_stop;
use crate::connection::core::Core;
use crate::error::{Error, Result};
use crate::message::filter::Filter;
use crate::observing::stats::ConsumerFigures;

/// Settings of a [`Receiver`].
#[must_use = "a receiver joins its group only with `start`"]
pub struct ReceiverBuilder {
    spec: ConsumerSpec,
    receiving: ReceiveSettings,
}

impl ReceiverBuilder {
    pub(crate) fn new(core: Arc<Core>, group: String) -> Self {
        Self {
            spec: ConsumerSpec::new(core, group),
            receiving: ReceiveSettings::default(),
        }
    }

    /// Subscribes to a topic, with a tag or SQL filter. Messages that the filter drops are skipped for the whole group.
    pub fn subscribe(mut self, topic: impl Into<String>, filter: impl Into<Filter>) -> Self {
        self.spec.filters.insert(topic.into(), filter.into());
        self
    }

    /// Where a new group starts: at the [beginning](StartFrom::Beginning), which is the default, or at the end.
    pub fn start_from(mut self, from: StartFrom) -> Self {
        self.spec.settings.from = Some(from);
        self
    }

    /// Sets the invisible time, after which an unacknowledged message is redelivered: 30 s by default, 12 hours at
    /// most.
    pub fn invisible_for(mut self, time: Duration) -> Self {
        self.receiving.invisible_time = time;
        self
    }

    /// Makes the broker extend the invisible time while this consumer is alive, up to 3 hours, until
    /// the message is settled or dropped. If the consumer ends, its messages are redelivered within 2 s. Off by
    /// default.
    pub fn renew(mut self, on: bool) -> Self {
        self.receiving.auto_renew = on;
        self
    }

    /// Delivers a message only when all earlier messages of its [message group](crate::Producer::send_in_group) are
    /// acknowledged or dead letters. Messages without a message group keep the order of their queue. Always on for a
    /// consumer group with the setting `consumeMessageOrderly`.
    pub fn in_order(mut self, on: bool) -> Self {
        self.receiving.in_order = on;
        self
    }

    /// How many times a message is redelivered before it becomes a dead letter. Default: the group's `retryMaxTimes`.
    pub fn max_retries(mut self, retries: i32) -> Self {
        self.spec.settings.max_retries = Some(retries.max(0));
        self
    }

    /// The memory budget for the bodies of received messages: 100 MiB by default. While it is used up, each `receive`
    /// decompresses at most one message from each broker, and gives the other compressed messages back.
    pub fn max_held_bytes(mut self, bytes: usize) -> Self {
        self.spec.settings.limits.bytes = bytes;
        self
    }

    /// How long a [stop](Receiver::stop) waits for the messages that the application holds and has not settled: 10 s by
    /// default. Choose a time longer than your longest job.
    pub fn drain(mut self, time: Duration) -> Self {
        self.spec.settings.drain = Some(time);
        self
    }

    /// Joins the group.
    pub async fn start(mut self) -> Result<Receiver> {
        if self.spec.filters.is_empty() {
            return Err(Error::invalid("receiver", "it needs a subscription"));
        }
        self.spec.settings.receiving = Some(self.receiving);
        let handle = self.spec.start(None).await?;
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
            .field("group", &self.spec.group)
            .finish_non_exhaustive()
    }
}

/// A consumer that acknowledges messages individually. Any member of the group may get any message, so there can be
/// more members than queues, and a slow message holds up no other. Cheap to clone; when the last clone is dropped, it
/// leaves the group.
///
/// ```no_run
/// # async fn example(client: minimq_client::Client) -> minimq_client::Result<()> {
/// use std::time::Duration;
///
/// let receiver = client.receiver("thumbnails").subscribe("Uploads", "*").start().await?;
/// for message in receiver.receive(10, Duration::from_secs(20)).await? {
///     match message.body().is_empty() {
///         true => message.retry_after(Duration::from_secs(60)).await?,
///         false => message.finish(),
///     }
/// }
/// receiver.stop().await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use = "the receiver leaves its group when its last clone is dropped"]
pub struct Receiver {
    handle: Arc<ConsumerHandle>,
    inbox: Arc<Inbox>,
}

impl Receiver {
    status_and_stop!("Receiver");

    /// Returns up to `most` messages as soon as any are available. Returns an empty list if none arrives within `wait`.
    /// While brokers are unreachable, it keeps trying until `wait` is over. It takes longer than `wait` if a broker is
    /// still passing over messages that a filter drops. Safe to cancel.
    ///
    /// Each broker is asked for at most 32 messages, and all are asked at once. While you [`finish`](Taken::finish)
    /// messages quickly, the receiver also fetches about 10 ms of work ahead. Messages that no call takes within 100 ms
    /// are returned to their broker. That does not count as a delivery attempt.
    pub async fn receive(&self, most: usize, wait: Duration) -> Result<Vec<Taken>> {
        if most == 0 {
            return Err(Error::invalid("most", "must be at least 1"));
        }
        self.inbox.receive_for_loop(most, wait).await
    }

    /// Acknowledges messages of this receiver, with one request for each broker. A message that has been redelivered
    /// meanwhile can no longer be acknowledged. The call still acknowledges the other messages.
    pub async fn ack_all(&self, messages: &[Taken]) -> Result<()> {
        self.inbox.acknowledge(messages).await
    }

    /// Waits until the brokers have stored the acknowledgements of all messages that you have
    /// [finished](Taken::finish). [`stop`](Self::stop) does that too.
    ///
    /// # Errors
    /// Fails with [`Error::CommitLost`] if an acknowledgement has failed since the last call, so that a finished
    /// message may be delivered again.
    pub async fn commit(&self) -> Result<()> {
        self.handle.commit().await
    }

    /// The messages as a stream, which continues after errors and ends at the stop. It [receives](Self::receive) one
    /// message at a time, so that no message uses up its invisible time in a buffer.
    ///
    /// ```no_run
    /// # async fn example(receiver: minimq_client::Receiver) -> minimq_client::Result<()> {
    /// use minimq_client::StreamExt;
    ///
    /// let mut messages = receiver.messages();
    /// while let Some(message) = messages.next().await {
    ///     let message = message?;
    ///     println!("{:?}", message.body());
    ///     message.finish();
    /// }
    /// # Ok(()) }
    /// ```
    pub fn messages(&self) -> impl Stream<Item = Result<Taken>> + Send + Unpin + use<> {
        Box::pin(futures_util::stream::unfold(
            Some(self.clone()),
            |receiver| async move {
                let receiver = receiver?;
                loop {
                    let long_poll_time = receiver.handle.membership.settings.pull_hold;
                    match receiver
                        .receive(1, long_poll_time)
                        .await
                        .map(|mut messages| messages.pop())
                    {
                        Ok(None) => {}
                        Err(Error::Closed) => return None,
                        Err(error @ Error::RuntimeEnded) => return Some((Err(error), None)),
                        Ok(Some(message)) => return Some((Ok(message), Some(receiver))),
                        Err(error) => return Some((Err(error), Some(receiver))),
                    }
                }
            },
        ))
    }

    /// The consumer's stats since its start. The lag is that of the whole group.
    pub async fn figures(&self) -> ConsumerFigures {
        self.handle.stats().await
    }
}

impl std::fmt::Debug for Receiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Receiver")
            .field("group", &self.handle.membership.group)
            .finish_non_exhaustive()
    }
}
