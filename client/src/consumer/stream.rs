//! [`MessageStream`]: the messages of a [`PullConsumer`](crate::PullConsumer) as a stream in which each must be
//! acknowledged.

use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_util::future::BoxFuture;

use super::pulling::{AssignedQueue, Assignment};
use super::running::ConsumerHandle;
use crate::error::Error;
use crate::message::delivery::Delivery;
use crate::message::job::Job;

/// A message from a `MessageStream`. Its queue's committed offset cannot pass it until it is acknowledged.
///
/// If it is dropped unacknowledged, with all its clones, it comes again after a pause that doubles from 1 s to 1 min.
#[derive(Clone)]
#[must_use = "a message that is not acknowledged is delivered again"]
pub struct Received(Arc<StreamedMessage>);

struct StreamedMessage {
    delivery: Delivery,
    job: Job,
    queue: Arc<AssignedQueue>,
    assignment: Arc<Assignment>,
}

impl Drop for StreamedMessage {
    fn drop(&mut self) {
        if self.job.end().is_some() {
            let assignment = self.assignment.clone();
            assignment.redeliver_later(self.queue.clone(), self.delivery.clone());
        }
    }
}

impl Received {
    /// Acknowledges the message.
    pub fn ack(self) {
        self.0.queue.finish([self.queue_offset()]);
        self.0.job.end();
    }

    /// The underlying message.
    pub fn delivery(&self) -> &Delivery {
        &self.0.delivery
    }
}

impl Deref for Received {
    type Target = Delivery;

    fn deref(&self) -> &Delivery {
        self.delivery()
    }
}

impl std::fmt::Debug for Received {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.delivery().fmt(f)
    }
}

/// The messages of a [`PullConsumer`](crate::PullConsumer) as a stream. Ends when the consumer stops.
#[must_use = "streams do nothing unless they are read"]
pub struct MessageStream {
    /// Keeps the consumer running for as long as the stream exists.
    handle: Arc<ConsumerHandle>,
    assignment: Arc<Assignment>,
    next: Option<BoxFuture<'static, Option<Received>>>,
}

impl MessageStream {
    pub(super) fn new(handle: Arc<ConsumerHandle>, assignment: Arc<Assignment>) -> Self {
        Self {
            handle,
            assignment,
            next: None,
        }
    }

    /// The next message. `None` if the consumer has stopped. Safe to cancel.
    pub async fn next(&mut self) -> Option<Received> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for MessageStream {
    type Item = Received;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Received>> {
        let assignment = self.assignment.clone();
        let next = self
            .next
            .get_or_insert_with(|| Box::pin(next_message(assignment)));
        let result = next.as_mut().poll(cx);
        if result.is_ready() {
            self.next = None;
        }
        result
    }
}

async fn next_message(assignment: Arc<Assignment>) -> Option<Received> {
    let max_messages = 1;
    let mut batch = match assignment.next_batch(max_messages).await {
        Ok(batch) => batch,
        Err(Error::Closed) => return None,
        Err(error) => {
            tracing::error!(%error, "the stream of messages ends");
            return None;
        }
    };
    Some(Received(Arc::new(StreamedMessage {
        delivery: batch.messages.pop()?,
        job: batch.job,
        queue: batch.queue,
        assignment,
    })))
}

impl std::fmt::Debug for MessageStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MessageStream")
            .field("group", &self.handle.membership.group)
            .finish_non_exhaustive()
    }
}
