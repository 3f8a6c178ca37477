//! The wait queues for sends that a quota has refused. A refusal *throttles* a wait queue, which then allows only a
//! limited number of sends in flight, its *window*.
//!
//! A send gets a `QuotaWaiter`, whose ticket number fixes its position in the wait queue, and goes through these steps:
//!
//! 1. `wait_until_allowed` waits for its turn. It returns at once if the queue has had no refusal.
//! 2. `call` sends the request.
//! 3. After a refusal, `record_refusal` throttles the queue, and the send returns to step 1 with the same ticket.
//! 4. Otherwise the waiter is dropped, which widens the window.
//!
//! The throttling ends when the queue has no sends left and is removed.

use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use minimq_protocol::Command;
use minimq_protocol::body::MessageQueue;
use minimq_protocol::header::{FLAG_FOLLOWS, FLAG_RESUMES};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Caps the waiting time that a refusal demands, because the quota may be raised meanwhile.
const MAX_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct QuotaWaitQueues {
    /// The key is a hash of the topic, the broker and, if the caller has chosen the message queue, that queue's id.
    /// A wait queue exists while it has sends.
    by_key: Mutex<HashMap<u64, WaitQueue>>,
    hasher: RandomState,
    next_ticket: AtomicU64,
    /// The number of unfinished sends that have had to wait.
    delayed: AtomicUsize,
}

#[derive(Default)]
pub(super) struct WaitQueue {
    /// The waiting sends, by ticket. A send stays here until its request is written, so that the next one cannot
    /// overtake it on another thread.
    waiting: BTreeMap<u64, Arc<Notify>>,
    in_flight: usize,
    throttle: Option<Box<Throttle>>,
}

pub(super) struct Throttle {
    refusal: Command,
    until: Instant,
    /// How many sends may be in flight. A refusal sets this to 0, so no send starts until those in flight are answered.
    /// Those sends may be refused too, and must then be retried before the newer ones. The first send to resume sets
    /// the window to 1.
    window: usize,
}

/// One send's position in its wait queue. Dropping it wakes the next send.
pub(super) struct QuotaWaiter<'l> {
    wait_queues: &'l QuotaWaitQueues,
    key: u64,
    ticket: u64,
    is_in_flight: bool,
    /// Wakes this send. `None` until it first has to wait.
    wake: Option<Arc<Notify>>,
}

impl QuotaWaitQueues {
    pub(super) fn has_waiting_sends(&self) -> bool {
        self.delayed.load(Ordering::Relaxed) > 0
    }

    pub(super) fn new_waiter(&self, queue: &MessageQueue, is_ordered: bool) -> QuotaWaiter<'_> {
        let queue_id = is_ordered.then_some(queue.queue_id);
        QuotaWaiter {
            wait_queues: self,
            key: self
                .hasher
                .hash_one((&queue.topic, &queue.broker_name, queue_id)),
            ticket: self.next_ticket.fetch_add(1, Ordering::Relaxed),
            is_in_flight: false,
            wake: None,
        }
    }
}

impl WaitQueue {
    fn wake_first(&self) {
        if let Some((_, wake)) = self.waiting.first_key_value() {
            wake.notify_one();
        }
    }

    /// Counts a send as in flight, and returns the request flag with which the broker keeps the order.
    /// - `FLAG_FOLLOWS` if another send is in flight. The broker then refuses this send if it has refused an earlier
    ///   one.
    /// - `FLAG_RESUMES` if none is in flight and the queue is throttled. The broker then accepts sends again.
    /// - Otherwise 0.
    fn start_send(&mut self) -> i32 {
        self.in_flight += 1;
        if self.in_flight > 1 {
            return FLAG_FOLLOWS;
        }
        let Some(throttle) = &mut self.throttle else {
            return 0;
        };
        throttle.window = throttle.window.max(1);
        FLAG_RESUMES
    }
}

impl QuotaWaiter<'_> {
    /// Waits until the send may start, and returns its request flag. At `give_up_at`, fails with the latest refusal.
    pub(super) async fn wait_until_allowed(
        &mut self,
        give_up_at: Instant,
    ) -> Result<i32, Box<Command>> {
        loop {
            let (wake, until) = {
                let mut by_key = self.wait_queues.by_key.lock();
                let wait_queue = by_key.entry(self.key).or_default();
                let Some(until) = self.blocked_until(wait_queue, give_up_at)? else {
                    self.is_in_flight = true;
                    return Ok(wait_queue.start_send());
                };
                (self.enqueue(wait_queue), until)
            };
            let _ = timeout_at(until, wake.notified()).await;
        }
    }

    /// Returns `None` if the send may start now, or else the time at which to check again. Fails with the latest
    /// refusal if the queue is still throttled at `give_up_at`.
    fn blocked_until(
        &self,
        wait_queue: &WaitQueue,
        give_up_at: Instant,
    ) -> Result<Option<Instant>, Box<Command>> {
        let Some(throttle) = &wait_queue.throttle else {
            return Ok(None);
        };
        let now = Instant::now();
        if now >= give_up_at {
            return Err(Box::new(throttle.refusal.clone()));
        }
        let has_older_waiter = wait_queue.waiting.range(..self.ticket).next().is_some();
        // A window of 0 admits one send once none is in flight.
        let is_window_full = wait_queue.in_flight >= throttle.window.max(1);
        if has_older_waiter || is_window_full {
            // Another send will wake this one, so only `give_up_at` needs a timer.
            return Ok(Some(give_up_at));
        }
        Ok((now < throttle.until).then(|| throttle.until.min(give_up_at)))
    }

    fn enqueue(&mut self, wait_queue: &mut WaitQueue) -> Arc<Notify> {
        let wake = self.wake.get_or_insert_with(|| {
            self.wait_queues.delayed.fetch_add(1, Ordering::Relaxed);
            Arc::default()
        });
        wait_queue.waiting.insert(self.ticket, wake.clone());
        wake.clone()
    }

    /// Lets the next waiting send proceed after the first poll of `call`, which writes the request.
    pub(super) async fn call<T>(&self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        // Only a send that has had to wait is listed in `waiting`.
        let mut blocks_others = self.wake.is_some();
        poll_fn(|cx| {
            let polled = call.as_mut().poll(cx);
            if std::mem::take(&mut blocks_others)
                && let Some(wait_queue) = self.wait_queues.by_key.lock().get_mut(&self.key)
            {
                wait_queue.waiting.remove(&self.ticket);
                wait_queue.wake_first();
            }
            polled
        })
        .await
    }

    /// Throttles the wait queue, and puts the send back into it at its original position.
    pub(super) fn record_refusal(&mut self, refusal: Command, wait: Duration) {
        let mut by_key = self.wait_queues.by_key.lock();
        let wait_queue = by_key.entry(self.key).or_default();
        wait_queue.in_flight -= usize::from(std::mem::take(&mut self.is_in_flight));
        wait_queue.throttle = Some(Box::new(Throttle {
            refusal,
            until: Instant::now() + wait.min(MAX_BACKOFF),
            window: 0,
        }));
        self.enqueue(wait_queue);
        wait_queue.wake_first();
    }
}

impl Drop for QuotaWaiter<'_> {
    fn drop(&mut self) {
        if self.wake.is_some() {
            self.wait_queues.delayed.fetch_sub(1, Ordering::Relaxed);
        }
        let mut by_key = self.wait_queues.by_key.lock();
        let Some(wait_queue) = by_key.get_mut(&self.key) else {
            return;
        };
        wait_queue.waiting.remove(&self.ticket);
        if self.is_in_flight {
            wait_queue.in_flight -= 1;
            // A window of 0 means that this send began before the latest refusal. Its answer does not show that the
            // quota has room, so the window stays.
            if let Some(throttle) = wait_queue
                .throttle
                .as_mut()
                .filter(|throttle| throttle.window > 0)
            {
                throttle.window += 1;
            }
        }
        wait_queue.wake_first();
        if wait_queue.in_flight == 0 && wait_queue.waiting.is_empty() {
            by_key.remove(&self.key);
        }
    }
}
