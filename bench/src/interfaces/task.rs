//! One use of one feature: what a driver has to do, and how its progress is counted and measured.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::bail;

use crate::bodies::Bodies;
use crate::measure::{Meter, Report};
use crate::options::Feature;

pub(super) const TIMER_DELAY: Duration = Duration::from_millis(100);
/// For a send, and for a consumer's first message. Long, because a slow row is a result and not a failure.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

pub(crate) trait Driver {
    /// Returns when all sends are confirmed.
    fn send(&mut self, task: &Arc<Task>) -> anyhow::Result<Report>;

    fn consume(&mut self, task: &Arc<Task>) -> anyhow::Result<Report>;

    /// A process of the client that outlives a task.
    fn pid(&self) -> Option<u32> {
        None
    }
}

/// A task ends at whichever comes first.
#[derive(Clone, Copy)]
pub(crate) struct Limit {
    pub(crate) messages: u64,
    pub(crate) time: Duration,
}

impl Limit {
    pub(crate) fn messages(messages: u64) -> Self {
        Self {
            messages,
            time: Duration::MAX,
        }
    }

    pub(crate) fn time(time: Duration) -> Self {
        Self {
            messages: i64::MAX as u64,
            time,
        }
    }
}

pub(crate) struct Task {
    pub(crate) feature: Feature,
    pub(crate) topic: String,
    /// The producer group, or a consumer group that has not run before.
    pub(crate) group: String,
    pub(crate) bodies: Bodies,
    pub(crate) limit: Limit,
    /// How many senders run at once. Each waits for its answer.
    pub(crate) senders: usize,
    pub(crate) server_pids: Vec<u32>,
    pub(crate) progress: Progress,
}

#[derive(Default)]
pub(crate) struct Progress {
    started: OnceLock<Instant>,
    /// Sends that have begun, or messages that were consumed.
    messages: AtomicU64,
    has_ended: AtomicBool,
    failure: OnceLock<String>,
}

impl Task {
    /// Takes the next `count` messages to send, and returns the number of the first. `None` at the limit. The first
    /// claim always succeeds, so that even a very short task on a busy machine has a result.
    pub(super) fn claim(&self, count: u64) -> Option<u64> {
        let next = |sent| {
            (sent == 0 || (sent < self.limit.messages && !self.is_over())).then_some(sent + count)
        };
        self.progress
            .messages
            .fetch_update(Relaxed, Relaxed, next)
            .ok()
    }

    /// Checks and counts a consumed message.
    pub(super) fn record(&self, body: &[u8]) {
        match self.bodies.bucket_of(body) {
            None => self.fail("a body has arrived that was not sent"),
            Some(1..) if self.feature == Feature::Filter => {
                self.fail("the filter has kept a wrong message")
            }
            Some(_) => self.add(1),
        }
    }

    /// Counts messages that another process has sent, or consumed and checked.
    pub(super) fn add(&self, messages: u64) {
        self.progress.messages.fetch_add(messages, Relaxed);
    }

    pub(super) fn fail(&self, reason: impl std::fmt::Display) {
        self.progress.failure.get_or_init(|| format!("{reason:#}"));
    }

    pub(super) fn is_over(&self) -> bool {
        let Progress {
            started,
            has_ended,
            failure,
            ..
        } = &self.progress;
        let is_late = started
            .get()
            .is_some_and(|started| started.elapsed() >= self.limit.time);
        is_late || has_ended.load(Relaxed) || failure.get().is_some()
    }

    /// Measures `send`, which has to return only when all its messages are confirmed.
    pub(super) fn measure_sends(
        &self,
        client_pid: u32,
        send: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<Report> {
        let meter = self.start(client_pid)?;
        send()?;
        self.report(meter, "send")
    }

    /// Measures a running consumer from its first message on, so that joining the group does not count.
    pub(super) fn measure_consumer(&self, client_pid: u32) -> anyhow::Result<Report> {
        let (asked, consumed) = (Instant::now(), || self.progress.messages.load(Relaxed));
        while consumed() == 0 && !self.is_over() {
            if asked.elapsed() > TIMEOUT {
                self.fail(format_args!("no message has arrived within {TIMEOUT:?}"));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        let report = self.start(client_pid).and_then(|meter| {
            while consumed() < self.limit.messages && !self.is_over() {
                std::thread::sleep(POLL_INTERVAL);
            }
            self.report(meter, "consume")
        });
        self.progress.has_ended.store(true, Relaxed);
        report
    }

    fn start(&self, client_pid: u32) -> anyhow::Result<Meter> {
        self.progress.started.get_or_init(Instant::now);
        Meter::with_generator(client_pid, self.server_pids.clone())
    }

    fn report(&self, mut meter: Meter, workload: &'static str) -> anyhow::Result<Report> {
        if let Some(failure) = self.progress.failure.get() {
            bail!("{failure}");
        }
        meter.messages = self.progress.messages.load(Relaxed);
        meter.report(workload)
    }
}
