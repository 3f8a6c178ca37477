//! Fetches a consumer's messages from its sources. Each source has at most one request in flight.
//!
//! `receive` starts a long poll at every source, and returns with the first messages that arrive. The other polls keep
//! running, and may bring messages for which no call is waiting. The broker hides these from the whole group, so they
//! are buffered only briefly for the next call, and then given back. While jobs are short, `receive` also *fetches
//! ahead* into that buffer, as far as `Pace` allows.
//!
//! The consumer uses its `Inbox` in this order:
//!
//! 1. At its start, it spawns `follow_routes`, which creates the sources, and calls `wait_for_start_offsets`.
//! 2. While it runs, it calls `receive`. Each request to a source runs as a `fetch` task.
//! 3. At its stop, it calls `wait_until_drained`, leaves the group, and calls `wait_until_handed_over`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::header::MOST_RECEIVED;
use minimq_protocol::name;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::ack_queue::AckQueue;
use super::pace::Pace;
use super::receipt::{Settler, SourceKey, VisibilityChange, is_transient};
use super::source::{FetchKind, MessageSource, warn_if_return_failed};
use super::taken::Taken;
use crate::consumer::handler::CANCEL_TIMEOUT;
use crate::consumer::membership::{Membership, SubscribedTopic};
use crate::consumer::settings::{MIN_PERIOD, ReceiveSettings, StartFrom};
use crate::consumer::status::ConsumerState;
use crate::error::{Error, Result};
use crate::settings::time_limits::FOREVER;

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
    acks: Arc<AckQueue>,
    /// `receive_for_loop` has returned a trial, whose acknowledgement may still be in `acks`.
    is_after_trial: AtomicBool,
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
    given_back_to: VecDeque<Arc<SourceKey>>,
}

struct SourceEntry {
    source: Arc<MessageSource>,
    activity: Activity,
    last_fetch: Option<Instant>,
    /// The last answer was empty, but a message may still be waiting.
    is_searching: bool,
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

/// How many messages a `receive` wants.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    /// The most that it returns.
    pub(super) now: usize,
    /// How many the application works on at once, or takes with each call.
    pub(super) width: usize,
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
        let settler = Arc::new(Settler {
            membership,
            held: AtomicUsize::new(0),
            jobs: TaskTracker::new(),
            unsettled: Mutex::default(),
            pace: Mutex::default(),
            drained: CancellationToken::new(),
        });
        Arc::new(Self {
            acks: AckQueue::new(settler.clone()),
            settler,
            is_after_trial: AtomicBool::new(false),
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
                settings.start_from()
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
                        self.acks.clone(),
                        self.receiving,
                        key.clone(),
                        from,
                    ),
                    activity: Activity::Idle,
                    last_fetch: None,
                    is_searching: false,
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

    /// [`Self::receive`] for an application that finishes the messages of one call before it makes the next.
    pub(in crate::consumer) async fn receive_for_loop(
        self: &Arc<Self>,
        max: usize,
        wait: Duration,
    ) -> Result<Vec<Taken>> {
        if self.is_after_trial.load(Ordering::Relaxed) {
            self.confirm_finished().await;
            self.is_after_trial.store(false, Ordering::Relaxed);
        }
        let demand = Demand {
            now: max,
            width: max.min(MOST_RECEIVED as usize),
        };
        let mut messages = self.receive(demand, wait).await?;
        if let Some(trial) = messages.pop_if(|message| message.is_trial) {
            self.confirm_finished().await;
            messages.push(Box::pin(trial.begin_trial()).await);
            self.is_after_trial.store(true, Ordering::Relaxed);
        }
        messages.iter_mut().for_each(Taken::mark_seen);
        Ok(messages)
    }

    /// Call this before a trial, which may kill the process and so repeat the finished jobs. Call it after a trial too:
    /// until its acknowledgement is stored, the broker blames the message for whatever kills the process.
    pub(super) async fn confirm_finished(&self) {
        // One broker that hangs must not stop the messages of the others.
        _ = timeout(ANSWER_TIMEOUT, self.flush()).await;
    }

    /// Waits until the acknowledgements of all finished messages are confirmed, or reported as lost.
    pub(in crate::consumer) async fn flush(&self) {
        self.acks.flush().await;
    }

    /// Returns the messages that are wanted now, or a single one for a trial. The list is empty if `wait` is over and no
    /// source is still searching. A transient error is returned only after `wait`, and only if no source works.
    pub(super) async fn receive(
        self: &Arc<Self>,
        demand: Demand,
        wait: Duration,
    ) -> Result<Vec<Taken>> {
        let Membership {
            settings, stopping, ..
        } = self.membership();
        let started = Instant::now();
        let deadline = started + wait.min(FOREVER);
        self.give_head_start(demand).await;
        loop {
            let changed = self.state_changed.notified();
            self.membership().check_running()?;
            let now = Instant::now();
            let wake_at = {
                let state = &mut *self.state.lock();
                // The time until which a broker may hold a poll.
                let until = deadline.clamp(now, now + settings.pull_hold.max(MIN_PERIOD));
                let ahead = self.messages_ahead(demand);
                let messages = self.take_buffered(state, demand.now, now);
                if let Some(first) = messages.first() {
                    // A trial takes too long for messages to wait behind it.
                    if state.messages.len() < ahead && !first.is_trial {
                        let kind = self.fetch_kind(state, 0, ahead, until);
                        for entry in state.sources.values_mut() {
                            self.fetch_if_idle(entry, kind);
                        }
                    }
                    return Ok(messages);
                }
                if let Some(error) = state
                    .sources
                    .values_mut()
                    .find_map(|entry| entry.error.take())
                {
                    return Err(error);
                }
                let kind = self.fetch_kind(state, demand.now, ahead, until);
                // Even a call that does not wait asks each source once.
                for entry in state.sources.values_mut().filter(|entry| {
                    now < deadline || entry.last_fetch < Some(started) || entry.is_searching
                }) {
                    self.fetch_if_idle(entry, kind);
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

    fn messages_ahead(&self, demand: Demand) -> usize {
        let Membership {
            budget, settings, ..
        } = self.membership();
        let ahead = self
            .settler
            .pace
            .lock()
            .messages_ahead(demand.width, budget.available());
        ahead.min(settings.pull_batch() as usize)
    }

    /// Any source may have to supply all that is `needed` now. The sources share what is fetched `ahead`.
    fn fetch_kind(&self, state: &State, needed: usize, ahead: usize, until: Instant) -> FetchKind {
        let sources = state
            .sources
            .keys()
            .filter(|key| !key.topic.starts_with(name::RETRY_PREFIX))
            .count();
        FetchKind::Messages {
            max: needed
                .min(MOST_RECEIVED as usize)
                .max(ahead.div_ceil(sources.max(1))),
            until,
            announces_trials: self.receiving.auto_renew || sources > 1 || ahead > 0,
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
        let mut fresh = state.messages.range(first_fresh..end);
        let end = match fresh.position(|buffered| buffered.message.is_trial) {
            Some(0) => first_fresh + 1,
            Some(before_trial) => first_fresh + before_trial,
            None => end,
        };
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

    async fn give_head_start(self: &Arc<Self>, demand: Demand) {
        let changed = self.state_changed.notified();
        {
            let state = &mut *self.state.lock();
            if !state.messages.is_empty() {
                return;
            }
            let kind = self.fetch_kind(state, demand.now, 0, Instant::now());
            let entry = state
                .given_back_to
                .pop_front()
                .and_then(|key| state.sources.get_mut(&*key));
            let Some(entry) = entry.filter(|entry| entry.activity == Activity::Idle) else {
                return;
            };
            self.fetch_if_idle(entry, kind);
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
            entry.is_searching = answer.is_searching;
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
            entry.is_searching = false;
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
            .get_mut(&*source.key)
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
                if !state.given_back_to.contains(&message.source) {
                    state.given_back_to.push_back(message.source.clone());
                }
                unclaimed.push(message);
            }
        }
        if !unclaimed.is_empty() {
            // The jobs have become slower than they were measured, and a slow one counts only when it ends.
            *self.settler.pace.lock() = Pace::default();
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
        let queues = crate::admin::Admin::new(core.clone())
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
        self.settler.jobs.close();
        let finished = async {
            self.handlers.wait().await;
            self.settler.jobs.wait().await;
        };
        if timeout(settings.drain(), finished).await.is_err() {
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
        // No request is repeated any more, so this ends.
        self.flush().await;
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
