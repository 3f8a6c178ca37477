//! Producer and consumer stats for the application's metrics: the atomic counters, and their public snapshots, called
//! *figures*.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::error::Result;

/// A producer's stats since its start, from [`Producer::figures`](crate::Producer::figures). Each message of a batch
/// counts separately.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProducerFigures {
    /// Messages whose send has returned `Ok`.
    pub sent: u64,
    /// Messages whose send has returned an error, after all attempts.
    pub failed: u64,
    /// Messages whose send is in progress. A cancelled send is subtracted here, and counts as neither sent nor failed.
    pub in_flight: u64,
}

/// A consumer's stats since its start, from [`PushConsumer::figures`](crate::PushConsumer::figures).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerFigures {
    /// Messages that were pulled.
    pub received: u64,
    /// Messages that were pulled and are not consumed yet.
    pub in_flight: u64,
    /// The number of messages in this member's queues, counted from each queue's first unconsumed message to its end.
    /// `None` if a broker did not answer, the member has not got all its queues yet, or it has stopped.
    pub lag: Option<u64>,
    /// Messages that a handler has consumed, or that a `Receiver` has acknowledged.
    pub consumed: u64,
    /// Deliveries on which a handler has failed.
    pub failed: u64,
    /// Messages that this consumer has made dead letters, by rejecting them or by failing on their last attempt. Dead
    /// letters that a broker makes by itself, for example because nobody has acknowledged a message, are not counted.
    pub dead_letters: u64,
    /// Calls of the handler that have ended.
    pub handler_calls: u64,
    /// The total duration of the handler calls.
    pub handler_time: Duration,
    /// The duration of the longest handler call.
    pub longest_handler: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct SendCounters {
    sent: AtomicU64,
    failed: AtomicU64,
    in_flight: AtomicU64,
}

impl SendCounters {
    pub(crate) fn snapshot(&self) -> ProducerFigures {
        ProducerFigures {
            sent: self.sent.load(Relaxed),
            failed: self.failed.load(Relaxed),
            in_flight: self.in_flight.load(Relaxed),
        }
    }

    pub(crate) fn track_unpin<F>(&self, messages: usize, send: F) -> TrackedSend<'_, F> {
        TrackedSend {
            counters: self,
            messages: messages as u64,
            is_in_flight: false,
            send,
        }
    }

    pub(crate) async fn track<T>(
        &self,
        messages: usize,
        send: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        self.track_unpin(messages, std::pin::pin!(send)).await
    }
}

/// Counts the messages of a send as in flight, and then as sent or failed.
pub(crate) struct TrackedSend<'s, F> {
    counters: &'s SendCounters,
    messages: u64,
    is_in_flight: bool,
    send: F,
}

impl<F> TrackedSend<'_, F> {
    fn clear_in_flight(&mut self) {
        if std::mem::take(&mut self.is_in_flight) {
            self.counters.in_flight.fetch_sub(self.messages, Relaxed);
        }
    }
}

impl<T, F: Future<Output = Result<T>> + Unpin> Future for TrackedSend<'_, F> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        if !std::mem::replace(&mut self.is_in_flight, true) {
            self.counters.in_flight.fetch_add(self.messages, Relaxed);
        }
        let result = ready!(Pin::new(&mut self.send).poll(cx));
        let counter = if result.is_ok() {
            &self.counters.sent
        } else {
            &self.counters.failed
        };
        counter.fetch_add(self.messages, Relaxed);
        self.clear_in_flight();
        Poll::Ready(result)
    }
}

impl<F> Drop for TrackedSend<'_, F> {
    fn drop(&mut self) {
        self.clear_in_flight();
    }
}

#[derive(Debug, Default)]
pub(crate) struct ConsumerCounters {
    pub(crate) received: AtomicU64,
    pub(crate) consumed: AtomicU64,
    pub(crate) failed: AtomicU64,
    pub(crate) dead_letters: AtomicU64,
    handler_calls: AtomicU64,
    total_handler_nanos: AtomicU64,
    longest_nanos: AtomicU64,
}

impl ConsumerCounters {
    pub(crate) fn record_handler_time(&self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.handler_calls.fetch_add(1, Relaxed);
        self.total_handler_nanos.fetch_add(nanos, Relaxed);
        self.longest_nanos.fetch_max(nanos, Relaxed);
    }

    pub(crate) fn snapshot(&self, in_flight: u64, lag: Option<u64>) -> ConsumerFigures {
        ConsumerFigures {
            received: self.received.load(Relaxed),
            in_flight,
            lag,
            consumed: self.consumed.load(Relaxed),
            failed: self.failed.load(Relaxed),
            dead_letters: self.dead_letters.load(Relaxed),
            handler_calls: self.handler_calls.load(Relaxed),
            handler_time: Duration::from_nanos(self.total_handler_nanos.load(Relaxed)),
            longest_handler: Duration::from_nanos(self.longest_nanos.load(Relaxed)),
        }
    }
}
