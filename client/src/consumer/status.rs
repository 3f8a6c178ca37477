//! The public types through which an application observes a consumer's health.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::SystemTime;

use futures_util::stream::{self, Stream, StreamExt};
use minimq_protocol::body::MessageQueue;
use tokio::sync::broadcast::{self, error::RecvError};

use crate::error::Error;

/// The overall health and lifecycle state of a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerState {
    /// The consumer has not tried all its queues or brokers yet.
    Starting,
    /// The consumer has no problem. It may be suspended, or have no queue assigned.
    Ready,
    /// Some of the consumer's queues or brokers fail while others work. Also used when the group misses messages
    /// because a broker is down or the members subscribe differently.
    Degraded,
    /// None of the consumer's queues or brokers works. It keeps trying.
    Failing,
    /// The consumer is waiting for its handlers and handing over its queues.
    Stopping,
    /// The consumer has left its group, or has ended with its runtime.
    Stopped,
}

/// A snapshot of a consumer's health, from [`PushConsumer::status`](crate::PushConsumer::status). It prints as a line
/// for the state and one for each problem.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConsumerStatus {
    /// The overall state.
    pub state: ConsumerState,
    /// What does not work at present.
    pub problems: Vec<ConsumerProblem>,
    /// The bytes that count towards [`max_held_bytes`](crate::PushConsumerBuilder::max_held_bytes).
    pub held_bytes: usize,
}

impl ConsumerStatus {
    /// The answer to a readiness probe. A degraded consumer is ready, so that one failed broker cannot take a whole
    /// service out of use.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        matches!(self.state, ConsumerState::Ready | ConsumerState::Degraded)
    }
}

impl fmt::Display for ConsumerStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.state)?;
        self.problems
            .iter()
            .try_for_each(|problem| write!(f, "\n{problem}"))
    }
}

/// A failure that prevents some messages from reaching the application. The consumer keeps trying.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ConsumerProblem {
    /// Which messages are affected.
    pub part: ConsumerPart,
    /// The latest error. If it is not [retryable](Error::is_retryable), it will not clear without intervention.
    pub error: Error,
    /// When the part began to fail.
    pub since: SystemTime,
}

impl fmt::Display for ConsumerProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.part, self.error)
    }
}

/// A unit of a consumer's work that can fail independently. Topic names include the client's namespace prefix.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConsumerPart {
    /// All of the consumer.
    Consumer,
    /// Finding the queues of a topic, and sharing them with the group.
    Topic(String),
    /// Pulling a queue and consuming its messages.
    Queue(MessageQueue),
    /// Getting the messages of a topic from one broker.
    Broker {
        /// The topic.
        topic: String,
        /// The broker's name.
        broker_name: String,
    },
}

impl fmt::Display for ConsumerPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Consumer => write!(f, "the consumer"),
            Self::Topic(topic) => write!(f, "topic {topic}"),
            Self::Queue(queue) => write!(
                f,
                "queue {} of topic {} at {}",
                queue.queue_id, queue.topic, queue.broker_name
            ),
            Self::Broker { topic, broker_name } => write!(f, "topic {topic} at {broker_name}"),
        }
    }
}

/// A change in a consumer's health or assignment, from [`PushConsumer::events`](crate::PushConsumer::events).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum ConsumerEvent {
    /// The consumer is now in this state.
    State(ConsumerState),
    /// A part has begun to fail, or fails with another kind of error.
    Problem(ConsumerProblem),
    /// A part works again, or no longer belongs to this consumer.
    Resolved(ConsumerPart),
    /// The consumer's queues in a topic have changed.
    Assigned {
        /// The topic.
        topic: String,
        /// All queues that the consumer has in the topic now.
        queues: Vec<MessageQueue>,
    },
    /// A queue continues at another offset. It moves forwards if the broker has deleted unread messages. It moves
    /// backwards if the broker has lost messages and given their offsets to new ones.
    OffsetMoved {
        /// The queue.
        queue: MessageQueue,
        /// The offset that was to be pulled next.
        from: i64,
        /// The offset that is pulled instead.
        to: i64,
    },
    /// Consumed messages may be delivered again. The error is an [`Error::CommitLost`].
    CommitLost(Error),
    /// The stream was read too slowly, and has left out this many events. The consumer's status is always complete.
    Missed(u64),
}

/// The events of a consumer, as a [`Stream`]. It ends after [`ConsumerState::Stopped`], and does not keep the consumer
/// running.
#[must_use = "streams do nothing unless they are read"]
pub struct ConsumerEvents(Pin<Box<dyn Stream<Item = ConsumerEvent> + Send + Sync>>);

impl ConsumerEvents {
    /// `receiver` is `None` if the consumer has stopped.
    pub(super) fn new(
        initial_events: Vec<ConsumerEvent>,
        receiver: Option<broadcast::Receiver<ConsumerEvent>>,
    ) -> Self {
        let later_events = stream::unfold(receiver, |mut receiver| async move {
            match receiver.as_mut()?.recv().await {
                Ok(event) => Some((event, receiver)),
                Err(RecvError::Lagged(count)) => Some((ConsumerEvent::Missed(count), receiver)),
                Err(RecvError::Closed) => None,
            }
        });
        Self(Box::pin(
            stream::iter(initial_events).chain(later_events).fuse(),
        ))
    }

    /// The next event, or `None` after the last one. Safe to cancel.
    pub async fn next(&mut self) -> Option<ConsumerEvent> {
        self.0.next().await
    }
}

impl Stream for ConsumerEvents {
    type Item = ConsumerEvent;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<ConsumerEvent>> {
        self.0.as_mut().poll_next(cx)
    }
}

impl fmt::Debug for ConsumerEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsumerEvents").finish_non_exhaustive()
    }
}
