//! Snapshots of what a producer or a consumer has done since its start, for the application's own metrics.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::error::Result;

/// See [`Producer::figures`](crate::Producer::figures). All count messages, also those of batches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerFigures {
    /// Their sends have returned `Ok`.
    pub sent: u64,
    /// Their sends have returned an error, after all attempts.
    pub failed: u64,
    /// Their sends have begun and not ended. A send that is dropped leaves this figure, and counts in no other.
    pub in_flight: u64,
}

/// See [`PushConsumer::figures`](crate::PushConsumer::figures).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerFigures {
    /// Messages that were pulled.
    pub received: u64,
    /// Messages that were pulled and are not consumed yet.
    pub in_flight: u64,
    /// Messages of this member's queues from the first one that is not consumed on. `None` if that is unknown: a broker did
    /// not answer, the member has not got all its queues yet, or it has stopped.
    pub lag: Option<u64>,
    /// Messages that a handler has consumed. This and the following are 0 for a consumer without a handler.
    pub consumed: u64,
    /// Deliveries on which a handler has failed.
    pub failed: u64,
    /// Calls of the handler that have ended.
    pub handler_calls: u64,
    /// The time of these calls together.
    pub handler_time: Duration,
    /// The time of the longest one.
    pub longest_handler: Duration,
}

/// Counts the sends of a producer.
#[derive(Debug, Default)]
pub(crate) struct Sends {
    sent: AtomicU64,
    failed: AtomicU64,
    in_flight: AtomicU64,
}

impl Sends {
    pub(crate) fn figures(&self) -> ProducerFigures {
        ProducerFigures {
            sent: self.sent.load(Relaxed),
            failed: self.failed.load(Relaxed),
            in_flight: self.in_flight.load(Relaxed),
        }
    }

    /// Counts a send of so many messages.
    pub(crate) fn count<F>(&self, messages: usize, send: F) -> Counted<'_, F> {
        Counted {
            sends: self,
            messages: messages as u64,
            is_in_flight: false,
            send,
        }
    }

    /// As [`Sends::count`], for a future that must be pinned.
    pub(crate) async fn counted<T>(
        &self,
        messages: usize,
        send: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.count(messages, std::pin::pin!(send)).await
    }
}

pub(crate) struct Counted<'s, F> {
    sends: &'s Sends,
    messages: u64,
    is_in_flight: bool,
    send: F,
}

impl<F> Counted<'_, F> {
    fn lands(&mut self) {
        if std::mem::take(&mut self.is_in_flight) {
            self.sends.in_flight.fetch_sub(self.messages, Relaxed);
        }
    }
}

impl<T, F: Future<Output = Result<T>> + Unpin> Future for Counted<'_, F> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        if !std::mem::replace(&mut self.is_in_flight, true) {
            self.sends.in_flight.fetch_add(self.messages, Relaxed);
        }
        let result = ready!(Pin::new(&mut self.send).poll(cx));
        let ended = if result.is_ok() {
            &self.sends.sent
        } else {
            &self.sends.failed
        };
        ended.fetch_add(self.messages, Relaxed);
        self.lands();
        Poll::Ready(result)
    }
}

impl<F> Drop for Counted<'_, F> {
    fn drop(&mut self) {
        self.lands();
    }
}

/// Counts the work of a consumer.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) received: AtomicU64,
    pub(crate) consumed: AtomicU64,
    pub(crate) failed: AtomicU64,
    calls: AtomicU64,
    nanos: AtomicU64,
    longest_nanos: AtomicU64,
}

impl Totals {
    pub(crate) fn handler_took(&self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.calls.fetch_add(1, Relaxed);
        self.nanos.fetch_add(nanos, Relaxed);
        self.longest_nanos.fetch_max(nanos, Relaxed);
    }

    pub(crate) fn figures(&self, in_flight: u64, lag: Option<u64>) -> ConsumerFigures {
        ConsumerFigures {
            received: self.received.load(Relaxed),
            in_flight,
            lag,
            consumed: self.consumed.load(Relaxed),
            failed: self.failed.load(Relaxed),
            handler_calls: self.calls.load(Relaxed),
            handler_time: Duration::from_nanos(self.nanos.load(Relaxed)),
            longest_handler: Duration::from_nanos(self.longest_nanos.load(Relaxed)),
        }
    }
}
