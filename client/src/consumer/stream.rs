//! [`MessageStream`]: the messages of a [`PullConsumer`](crate::PullConsumer) as a stream in which each must be
//! acknowledged.

use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_util::future::BoxFuture;

use super::pulling::{AssignedQueue, PollState};
use super::running::ConsumerHandle;
use crate::Delivery;

/// A message from a `MessageStream`. Its queue's committed offset cannot pass it until it is acknowledged.
///
/// If it is dropped unacknowledged, only the queue's next owner gets it again. Later messages keep arriving until the
/// consumer's buffer limits are reached, and the consumer then reports [`Error::Stalled`](crate::Error::Stalled).
#[derive(Clone)]
#[must_use = "a message that is not acknowledged holds up its queue"]
pub struct Received {
    delivery: Delivery,
    queue: Arc<AssignedQueue>,
}

impl Received {
    /// Acknowledges the message.
    pub fn ack(self) {
        self.queue.finish([self.delivery.queue_offset()]);
    }

    /// The underlying message.
    pub fn delivery(&self) -> &Delivery {
        &self.delivery
    }
}

impl Deref for Received {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        &self.delivery
    }
}

impl std::fmt::Debug for Received {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.delivery.fmt(f)
    }
}

/// The messages of a [`PullConsumer`](crate::PullConsumer) as a stream. Ends when the consumer is shut down.
#[must_use = "streams do nothing unless they are read"]
pub struct MessageStream {
    /// Keeps the consumer running for as long as the stream exists.
    handle: Arc<ConsumerHandle>,
    polls: Arc<PollState>,
    next: Option<BoxFuture<'static, Option<Received>>>,
}

impl MessageStream {
    pub(super) fn new(handle: Arc<ConsumerHandle>, polls: Arc<PollState>) -> Self {
        Self {
            handle,
            polls,
            next: None,
        }
    }

    /// The next message. `None` if the consumer was shut down. Safe to cancel.
    pub async fn next(&mut self) -> Option<Received> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for MessageStream {
    type Item = Received;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Received>> {
        let polls = self.polls.clone();
        let next = self
            .next
            .get_or_insert_with(|| Box::pin(next_message(polls)));
        let result = next.as_mut().poll(cx);
        if result.is_ready() {
            self.next = None;
        }
        result
    }
}

async fn next_message(polls: Arc<PollState>) -> Option<Received> {
    let max_messages = 1;
    let mut batch = polls.next(max_messages).await.ok()?;
    Some(Received {
        delivery: batch.messages.pop()?,
        queue: batch.queue,
    })
}

impl std::fmt::Debug for MessageStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MessageStream")
            .field("group", &self.handle.membership.group)
            .finish_non_exhaustive()
    }
}
