//! Fetches a consumer's messages from its sources. Each source has at most one request in flight.
//!
//! `receive` starts a long poll at every source, and returns with the first messages that arrive. The other polls keep
//! running, and may bring messages for which no call is waiting. The broker hides these from the whole group, so they
//! are buffered only briefly for the next call, and then given back.
//!
//! The consumer uses its `Inbox` in this order:
//!
//! 1. At its start, it spawns `follow_routes`, which creates the sources, and calls `wait_for_start_offsets`.
//! 2. While it runs, it calls `receive`. Each request to a source runs as a `fetch` task.
//! 3. At its stop, it calls `wait_until_drained`, leaves the group, and calls `wait_until_handed_over`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::name;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::receipt::{Settler, VisibilityChange, is_transient};
use super::source::{FetchKind, MessageSource, SourceKey, warn_if_return_failed};
use super::taken::Taken;
use crate::consumer::handler::CANCEL_TIMEOUT;
use crate::consumer::membership::{Membership, SubscribedTopic};
use crate::consumer::settings::{MIN_PERIOD, ReceiveSettings, StartFrom};
use crate::consumer::status::ConsumerState;
use crate::error::{Error, Result};
use crate::time_limits::FOREVER;

const ERROR_BACKOFF: Duration = Duration::from_millis(500);
/// How often failing topics and sources are retried in the background.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a call waits for a broker that should have answered.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// A message waits in the buffer for its invisible time divided by this number, but no longer than `MAX_BUFFER_TIME`.
const BUFFER_TIME_DIVISOR: u32 = 20;
const MAX_BUFFER_TIME: Duration = Duration::from_millis(100);
/// `receive` returns with the first answer, so a slower source could have its messages given back every time. Such a
/// source gets a *head start*: a later `receive` polls it first, and waits up to this long before polling the others.
const HEAD_START: Duration = Duration::from_millis(100);

pub(in crate::consumer) struct Inbox {
    pub(super) settler: Arc<Settler>,
    receiving: ReceiveSettings,
    state: Mutex<State>,
    state_changed: Notify,
    /// The running `fetch` tasks.
    requests: TaskTracker,
    /// The running handler calls of a push consumer.
    pub(super) handlers: TaskTracker,
}

#[derive(Default)]
struct State {
    /// The topics for which `StartFrom` no longer applies. Any source that they get from now on is read from its
    /// beginning.
    topics: BTreeSet<String>,
    sources: BTreeMap<SourceKey, SourceEntry>,
    messages: VecDeque<BufferedMessage>,
    /// The sources whose messages were given back, and which are therefore owed a head start.
    given_back_to: VecDeque<SourceKey>,
}

struct SourceEntry {
    source: Arc<MessageSource>,
    activity: Activity,
    last_fetch: Option<Instant>,
    /// A non-transient error, to be returned by the next `receive`.
    error: Option<Error>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Activity {
    Idle,
    /// A request is in flight, which the broker may hold until this time.
    Fetching {
        until: Instant,
    },
    BackingOff,
}

struct BufferedMessage {
    message: Taken,
    arrived_at: Instant,
}

impl Inbox {
    pub(in crate::consumer) fn new(
        membership: Arc<Membership>,
        receiving: ReceiveSettings,
    ) -> Arc<Self> {
        Arc::new(Self {
            settler: Arc::new(Settler {
                membership,
                held: AtomicUsize::new(0),
                unsettled: Mutex::default(),
                drained: CancellationToken::new(),
            }),
            receiving,
            state: Mutex::default(),
            state_changed: Notify::new(),
            requests: TaskTracker::new(),
            handlers: TaskTracker::new(),
        })
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.settler.membership
    }

    /// The number of received messages that the consumer or the application still holds.
    pub(in crate::consumer) fn unfinished(&self) -> usize {
        self.settler.held.load(Ordering::Relaxed)
    }

    /// Waits, for up to `ANSWER_TIMEOUT`, until every source has been tried once. That first request makes the broker
    /// store a new group's start offsets.
    ///
    /// With `StartFrom::End`, those offsets are the queues' ends. If a broker has not answered in time, a new group
    /// reads its queues from the beginning instead. The application may begin to send as soon as this returns, so an
    /// end that is looked up later could skip those messages.
    pub(in crate::consumer) async fn wait_for_start_offsets(&self) {
        let all_tried = self.membership().health.wait_until_all_tried();
        if timeout(ANSWER_TIMEOUT, all_tried).await.is_ok() {
            return;
        }
        let topics = self.membership().topics();
        let state = &mut *self.state.lock();
        state
            .topics
            .extend(topics.iter().map(|topic| topic.name().to_owned()));
        for entry in state.sources.values() {
            entry.source.cancel_start_at_end();
        }
    }

    /// Keeps the sources in line with the topics' routes. Never returns.
    pub(in crate::consumer) async fn follow_routes(self: Arc<Self>) {
        let Membership { core, changed, .. } = self.membership();
        loop {
            let topics = self.membership().topics();
            self.update_sources(&topics);
            join_all(topics.into_iter().map(|topic| async move {
                let no_queue = || Error::no_queue(topic.name(), "consume from");
                match core.routes.get(topic.name()) {
                    Some(route) if route.readable.is_empty() => {
                        topic.report_health(&Err(no_queue()));
                        core.refresh_route_after_error(topic.name()).await;
                    }
                    Some(_) => {}
                    // Fetch the missing route. Its arrival notifies `changed`, which starts the next round at once.
                    None => {
                        if let Err(error) = core.route(topic.name()).await {
                            topic.report_health(&Err(error));
                        }
                    }
                }
            }))
            .await;
            _ = timeout(CHECK_INTERVAL, changed.notified()).await;
        }
    }

    fn update_sources(self: &Arc<Self>, topics: &[SubscribedTopic]) {
        let Membership { core, settings, .. } = self.membership();
        let state = &mut *self.state.lock();
        let mut previous = std::mem::take(&mut state.sources);
        for topic in topics {
            let is_new = state.topics.insert(topic.name().to_owned());
            // The configured start applies only to a topic's initial sources. Later sources, and the retry topic, are
            // read from the beginning, so that no message is missed.
            let from = if is_new && !topic.name().starts_with(name::RETRY_PREFIX) {
                settings.from
            } else {
                StartFrom::Beginning
            };
            let Some(route) = core
                .routes
                .get(topic.name())
                .filter(|route| !route.readable.is_empty())
            else {
                continue;
            };
            topic.record_route(&route, &self.membership().health);
            for queues in route
                .readable
                .chunk_by(|a, b| a.broker_name == b.broker_name)
            {
                let key = SourceKey {
                    topic: topic.name().to_owned(),
                    broker_name: queues[0].broker_name.clone(),
                };
                let mut entry = previous.remove(&key).unwrap_or_else(|| SourceEntry {
                    source: MessageSource::new(
                        self.settler.clone(),
                        self.receiving,
                        key.clone(),
                        from,
                    ),
                    activity: Activity::Idle,
                    last_fetch: None,
                    error: None,
                });
                // Test a new or failing source with a request for no messages, which also makes the broker store a new
                // group's start offsets.
                if !entry.source.health.is_healthy() {
                    self.fetch_if_idle(&mut entry, FetchKind::BeginOnly);
                }
                state.sources.insert(key, entry);
            }
            topic.indicator.report_healthy();
        }
    }

    /// Returns up to `max` messages, or an empty list if none arrives within `wait`. A transient error is returned only
    /// after `wait`, and only if no source works.
    pub(in crate::consumer) async fn receive(
        self: &Arc<Self>,
        max: usize,
        wait: Duration,
    ) -> Result<Vec<Taken>> {
        let Membership {
            settings, stopping, ..
        } = self.membership();
        let started = Instant::now();
        let deadline = started + wait.min(FOREVER);
        self.give_head_start(max).await;
        loop {
            let changed = self.state_changed.notified();
            if stopping.is_cancelled() {
                return Err(Error::Closed);
            }
            let now = Instant::now();
            let wake_at = {
                let state = &mut *self.state.lock();
                let messages = self.take_buffered(state, max, now);
                if !messages.is_empty() {
                    return Ok(messages);
                }
                if let Some(error) = state
                    .sources
                    .values_mut()
                    .find_map(|entry| entry.error.take())
                {
                    return Err(error);
                }
                // The time until which a broker may hold the poll.
                let until = deadline.clamp(now, now + settings.pull_hold.max(MIN_PERIOD));
                // Even a call that does not wait asks each source once.
                for entry in state
                    .sources
                    .values_mut()
                    .filter(|entry| now < deadline || entry.last_fetch < Some(started))
                {
                    self.fetch_if_idle(entry, FetchKind::Messages { max, until });
                }
                // After the deadline, the answers to polls that have just ended may still be on their way, as they
                // always are if `wait` is zero. Wait for those answers, but not for polls that a broker may hold
                // longer.
                if now < deadline {
                    Some(deadline)
                } else {
                    last_answer_due(state, now)
                }
            };
            let Some(wake_at) = wake_at else {
                return self.empty_result();
            };
            stopping
                .run_until_cancelled(timeout_at(wake_at, changed))
                .await;
        }
    }

    fn take_buffered(&self, state: &mut State, max: usize, now: Instant) -> Vec<Taken> {
        // Skip messages whose invisible time has expired. They are normally given back long before that, but the
        // application may have blocked the thread on which `give_back_later` runs.
        let is_stale = |buffered: &BufferedMessage| {
            !self.receiving.auto_renew
                && now > buffered.arrived_at + self.receiving.invisible_time.max(MAX_BUFFER_TIME)
        };
        let first_fresh = state.messages.partition_point(is_stale);
        let end = state.messages.len().min(first_fresh.saturating_add(max));
        state
            .messages
            .drain(first_fresh..end)
            .map(|buffered| buffered.message)
            .collect()
    }

    fn empty_result(&self) -> Result<Vec<Taken>> {
        let status = self.membership().status();
        match status.problems.into_iter().next() {
            Some(problem) if status.state == ConsumerState::Failing => Err(problem.error),
            _ => Ok(Vec::new()),
        }
    }

    async fn give_head_start(self: &Arc<Self>, max: usize) {
        let changed = self.state_changed.notified();
        {
            let state = &mut *self.state.lock();
            if !state.messages.is_empty() {
                return;
            }
            let entry = state
                .given_back_to
                .pop_front()
                .and_then(|key| state.sources.get_mut(&key));
            let Some(entry) = entry.filter(|entry| entry.activity == Activity::Idle) else {
                return;
            };
            self.fetch_if_idle(
                entry,
                FetchKind::Messages {
                    max,
                    until: Instant::now(),
                },
            );
        }
        _ = timeout(HEAD_START, changed).await;
    }

    fn fetch_if_idle(self: &Arc<Self>, entry: &mut SourceEntry, kind: FetchKind) {
        if entry.activity != Activity::Idle {
            return;
        }
        let now = Instant::now();
        entry.activity = match kind {
            FetchKind::BeginOnly => Activity::Fetching { until: now },
            FetchKind::Messages { until, .. } => {
                entry.last_fetch = Some(now);
                Activity::Fetching { until }
            }
        };
        self.requests.spawn_on(
            self.clone().fetch(entry.source.clone(), kind),
            &self.membership().core.runtime,
        );
    }

    async fn fetch(self: Arc<Self>, source: Arc<MessageSource>, kind: FetchKind) {
        let answer = match Box::pin(source.fetch(kind)).await {
            Ok(answer) => answer,
            Err(error) => return Box::pin(self.back_off(&source, error)).await,
        };
        let has_messages = !answer.messages.is_empty();
        let arrived_at = {
            let mut state = self.state.lock();
            let arrived_at = Instant::now();
            state
                .messages
                .extend(answer.messages.into_iter().map(|message| BufferedMessage {
                    message,
                    arrived_at,
                }));
            arrived_at
        };
        self.update(&source, |entry| {
            entry.activity = Activity::Idle;
            entry.error = None;
        });
        tokio::join!(source.settle_skipped(answer.skipped), async {
            if has_messages {
                self.give_back_later(arrived_at).await;
            }
        });
    }

    async fn back_off(&self, source: &Arc<MessageSource>, error: Error) {
        let Membership { core, stopping, .. } = self.membership();
        let topic = &source.key.topic;
        source.health.report_failure(&error);
        // Errors of the retry topic do not make `receive` fail: that topic holds only retries left from pull mode, and
        // replayed dead letters.
        let fails_receive = !is_transient(&error) && !topic.starts_with(name::RETRY_PREFIX);
        self.update(source, |entry| {
            entry.activity = Activity::BackingOff;
            entry.error = fails_receive.then_some(error);
        });
        stopping
            .run_until_cancelled(async {
                tokio::join!(core.refresh_route_after_error(topic), sleep(ERROR_BACKOFF))
            })
            .await;
        self.update(source, |entry| entry.activity = Activity::Idle);
    }

    fn update(&self, source: &Arc<MessageSource>, update: impl FnOnce(&mut SourceEntry)) {
        // Compare identities: the source may have left the route, and been replaced by a new one with the same key.
        if let Some(entry) = self
            .state
            .lock()
            .sources
            .get_mut(&source.key)
            .filter(|entry| Arc::ptr_eq(&entry.source, source))
        {
            update(entry);
        }
        self.state_changed.notify_waiters();
    }

    /// Gives back the messages that had arrived by `cutoff`, unless a `receive` takes them soon.
    async fn give_back_later(&self, cutoff: Instant) {
        let buffer_time = (self.receiving.invisible_time / BUFFER_TIME_DIVISOR)
            .clamp(MIN_PERIOD, MAX_BUFFER_TIME);
        self.membership()
            .stopping
            .run_until_cancelled(sleep(buffer_time))
            .await;
        let mut unclaimed = Vec::new();
        {
            let state = &mut *self.state.lock();
            while let Some(BufferedMessage { message, .. }) = state
                .messages
                .pop_front_if(|buffered| buffered.arrived_at <= cutoff)
            {
                let queue = message.queue();
                let key = SourceKey {
                    topic: queue.topic.clone(),
                    broker_name: queue.broker_name.clone(),
                };
                if !state.given_back_to.contains(&key) {
                    state.given_back_to.push_back(key);
                }
                unclaimed.push(message);
            }
        }
        warn_if_return_failed(
            join_all(
                unclaimed
                    .iter()
                    .map(|message| message.change(VisibilityChange::GiveBack)),
            )
            .await,
        );
    }

    pub(in crate::consumer) async fn acknowledge(&self, messages: &[Taken]) -> Result<()> {
        self.settler
            .acknowledge(messages.iter().map(Taken::receipt).collect())
            .await
    }

    /// The lag of the whole group. `None` unless every broker has reported its part of the lag.
    pub(in crate::consumer) async fn lag(&self) -> Option<u64> {
        let Membership { core, group, .. } = self.membership();
        let queues = crate::Admin::new(core.clone())
            .received_queues(group)
            .await
            .ok()?;
        // While the consumer reports a problem, a broker may be missing from the sum. `ReceiveLimit` and `Stalled` are
        // exceptions, because the broker still answers.
        let hides_lag =
            |error: &Error| !matches!(error, Error::ReceiveLimit { .. } | Error::Stalled { .. });
        let status = self.membership().status();
        if status.state == ConsumerState::Starting
            || status
                .problems
                .iter()
                .any(|problem| hides_lag(&problem.error))
        {
            return None;
        }
        Some(
            queues
                .iter()
                .map(|queue| (queue.waiting + queue.in_flight) as u64)
                .sum(),
        )
    }

    pub(in crate::consumer) async fn wait_until_drained(&self) {
        let Membership {
            group, settings, ..
        } = self.membership();
        self.handlers.close();
        if timeout(settings.drain(), self.handlers.wait())
            .await
            .is_err()
        {
            let time = settings.drain();
            tracing::warn!(
                group,
                "messages are still being processed after the drain time of {time:?}; they are delivered again"
            );
        }
        self.settler.drained.cancel();
        _ = timeout(
            CANCEL_TIMEOUT + self.membership().core.settings.request_timeout,
            self.handlers.wait(),
        )
        .await;
    }

    /// Waits a limited time for the `fetch` tasks, which give back the messages that no call has taken. Call this after
    /// the member has left its group, because only then do the brokers end its long polls.
    pub(in crate::consumer) async fn wait_until_handed_over(&self) {
        self.requests.close();
        _ = timeout(
            self.membership().settings.drain().max(ANSWER_TIMEOUT),
            self.requests.wait(),
        )
        .await;
    }
}

/// The latest time at which an answer is due, among the requests whose `until` has passed. `None` if there are no such
/// requests, or all are overdue.
fn last_answer_due(state: &State, now: Instant) -> Option<Instant> {
    let due = state
        .sources
        .values()
        .filter_map(|entry| match entry.activity {
            Activity::Fetching { until } if until <= now => Some(until + ANSWER_TIMEOUT),
            _ => None,
        });
    due.max().filter(|due| *due > now)
}
