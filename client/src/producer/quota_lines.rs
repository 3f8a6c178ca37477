//! The sends that wait for a quota.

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

/// The quota may be raised during a longer wait.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The lines of a producer.
#[derive(Default)]
pub(super) struct Lines {
    /// By the hash of topic and broker, and for ordered sends of the queue. A line exists while it has sends.
    lines: Mutex<HashMap<u64, Line>>,
    hasher: RandomState,
    next_ticket: AtomicU64,
    /// The unfinished sends that have had to wait.
    delayed: AtomicUsize,
}

#[derive(Default)]
pub(super) struct Line {
    /// By ticket. A send stays here until its request is written, so that the next one cannot overtake it on another thread.
    waiting: BTreeMap<u64, Arc<Notify>>,
    in_flight: usize,
    pause: Option<Box<Pause>>,
}

/// What the last refusal means for a line.
pub(super) struct Pause {
    refusal: Command,
    until: Instant,
    /// How many sends may be in flight. 0 until all are back that were in flight at the refusal, since they may be older than the
    /// waiting ones.
    window: usize,
}

/// The place of one send in its line.
pub(super) struct Place<'l> {
    lines: &'l Lines,
    line: u64,
    ticket: u64,
    is_in_flight: bool,
    /// Set once it has had to wait.
    wake: Option<Arc<Notify>>,
}

impl Lines {
    pub(super) fn has_waiting_sends(&self) -> bool {
        self.delayed.load(Ordering::Relaxed) > 0
    }

    pub(super) fn place(&self, queue: &MessageQueue, is_ordered: bool) -> Place<'_> {
        let queue_id = is_ordered.then_some(queue.queue_id);
        Place {
            lines: self,
            line: self
                .hasher
                .hash_one((&queue.topic, &queue.broker_name, queue_id)),
            ticket: self.next_ticket.fetch_add(1, Ordering::Relaxed),
            is_in_flight: false,
            wake: None,
        }
    }
}

impl Line {
    fn wake_first(&self) {
        if let Some((_, wake)) = self.waiting.first_key_value() {
            wake.notify_one();
        }
    }

    /// Lets a send leave, and returns the flag that keeps its order.
    fn depart(&mut self) -> i32 {
        self.in_flight += 1;
        if self.in_flight > 1 {
            return FLAG_FOLLOWS;
        }
        let Some(pause) = &mut self.pause else {
            return 0;
        };
        pause.window = pause.window.max(1);
        FLAG_RESUMES
    }
}

impl Place<'_> {
    /// Waits until the send may leave, and returns its flag. Returns the line's last refusal at the time to give up.
    pub(super) async fn turn(&mut self, give_up: Instant) -> Result<i32, Box<Command>> {
        loop {
            let (wake, until) = {
                let mut lines = self.lines.lines.lock();
                let line = lines.entry(self.line).or_default();
                let Some(until) = self.blocked_until(line, give_up)? else {
                    self.is_in_flight = true;
                    return Ok(line.depart());
                };
                (self.wait_in(line), until)
            };
            let _ = timeout_at(until, wake.notified()).await;
        }
    }

    /// When to look again unless it is woken. `None`: it may leave now.
    fn blocked_until(
        &self,
        line: &Line,
        give_up: Instant,
    ) -> Result<Option<Instant>, Box<Command>> {
        let Some(pause) = &line.pause else {
            return Ok(None);
        };
        let now = Instant::now();
        if now >= give_up {
            return Err(Box::new(pause.refusal.clone()));
        }
        let is_behind = line.waiting.range(..self.ticket).next().is_some();
        if is_behind || line.in_flight >= pause.window.max(1) {
            return Ok(Some(give_up));
        }
        Ok((now < pause.until).then(|| pause.until.min(give_up)))
    }

    fn wait_in(&mut self, line: &mut Line) -> Arc<Notify> {
        let wake = self.wake.get_or_insert_with(|| {
            self.lines.delayed.fetch_add(1, Ordering::Relaxed);
            Arc::default()
        });
        line.waiting.insert(self.ticket, wake.clone());
        wake.clone()
    }

    /// Runs a call, whose first poll writes the request.
    pub(super) async fn call<T>(&self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        let mut blocks_others = self.wake.is_some();
        poll_fn(|cx| {
            let polled = call.as_mut().poll(cx);
            if std::mem::take(&mut blocks_others)
                && let Some(line) = self.lines.lines.lock().get_mut(&self.line)
            {
                line.waiting.remove(&self.ticket);
                line.wake_first();
            }
            polled
        })
        .await
    }

    pub(super) fn refused(&mut self, refusal: Command, wait: Duration) {
        let mut lines = self.lines.lines.lock();
        let line = lines.entry(self.line).or_default();
        line.in_flight -= usize::from(std::mem::take(&mut self.is_in_flight));
        line.pause = Some(Box::new(Pause {
            refusal,
            until: Instant::now() + wait.min(LONGEST_PAUSE),
            window: 0,
        }));
        self.wait_in(line);
        line.wake_first();
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if self.wake.is_some() {
            self.lines.delayed.fetch_sub(1, Ordering::Relaxed);
        }
        let mut lines = self.lines.lines.lock();
        let Some(line) = lines.get_mut(&self.line) else {
            return;
        };
        line.waiting.remove(&self.ticket);
        if self.is_in_flight {
            line.in_flight -= 1;
            if let Some(pause) = line.pause.as_mut().filter(|pause| pause.window > 0) {
                pause.window += 1;
            }
        }
        line.wake_first();
        if line.in_flight == 0 && line.waiting.is_empty() {
            lines.remove(&self.line);
        }
    }
}
