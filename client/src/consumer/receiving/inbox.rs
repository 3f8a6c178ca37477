//! Gets messages for whoever waits. One request waits at each broker of each topic, and the first answer ends the caller's wait.
//! Later answers stay here for a moment. If no call comes for them, they go back to their brokers, because their time is running.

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

use super::receipt::{Change, Settler, is_transient};
use super::source::{Demand, Source, SourceName, warn_unless_returned};
use super::taken::Taken;
use crate::consumer::handler::CANCEL_TIMEOUT;
use crate::consumer::membership::{Membership, SubscribedTopic};
use crate::consumer::settings::{MIN_PERIOD, ReceiveSettings, StartFrom};
use crate::consumer::status::ConsumerState;
use crate::error::{Error, Result};
use crate::time_limits::FOREVER;

/// Pause after a failed request.
const AFTER_ERROR: Duration = Duration::from_millis(500);
/// How often topics and brokers that do not work are tried, if no call does so.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long a call waits for a broker that should have answered.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// A message waits here for this fraction of its invisible time, and for `MAX_STAY` at most.
const STAY_FRACTION: u32 = 20;
const MAX_STAY: Duration = Duration::from_millis(100);
/// A source whose messages were given back is asked so long before the others. Otherwise a quicker one would always win.
const HEAD_START: Duration = Duration::from_millis(100);

pub(in crate::consumer) struct Inbox {
    pub(super) settler: Arc<Settler>,
    receiving: ReceiveSettings,
    state: Mutex<State>,
    changed: Notify,
    requests: TaskTracker,
    pub(super) handlers: TaskTracker,
}

#[derive(Default)]
struct State {
    /// The topics whose first sources are known. Sources that come later are read from their beginning.
    topics: BTreeSet<String>,
    sources: BTreeMap<SourceName, Entry>,
    messages: VecDeque<Arrival>,
    given_back_to: VecDeque<SourceName>,
}

struct Entry {
    source: Arc<Source>,
    activity: Activity,
    asked_for_messages: Option<Instant>,
    /// An error that will not pass by itself, for the next call.
    error: Option<Error>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Activity {
    Idle,
    Asking { until: Instant },
    PausingAfterError,
}

struct Arrival {
    message: Taken,
    at: Instant,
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
            changed: Notify::new(),
            requests: TaskTracker::new(),
            handlers: TaskTracker::new(),
        })
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.settler.membership
    }

    /// Messages that this consumer has and has not settled.
    pub(in crate::consumer) fn unfinished(&self) -> usize {
        self.settler.held.load(Ordering::Relaxed)
    }

    /// Waits until the brokers know where the group begins in the subscribed topics. At a broker that has not even named the ends
    /// of its queues by then, a new group reads from the beginning.
    pub(in crate::consumer) async fn begun(&self) {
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
            entry.source.miss_start();
        }
    }

    /// Keeps the sources in line with subscriptions and routes, and their indicators up to date. Never returns.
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
                        core.doubt_route(topic.name()).await;
                    }
                    Some(_) => {}
                    // A new route starts the next round at once.
                    None => {
                        if let Err(error) = core.route(topic.name()).await {
                            topic.report_health(&Err(error));
                        }
                    }
                }
            }))
            .await;
            _ = timeout(CHECK_EVERY, changed.notified()).await;
        }
    }

    fn update_sources(self: &Arc<Self>, topics: &[SubscribedTopic]) {
        let Membership { core, settings, .. } = self.membership();
        let state = &mut *self.state.lock();
        let mut former = std::mem::take(&mut state.sources);
        for topic in topics {
            let is_new = state.topics.insert(topic.name().to_owned());
            // Retries must all be consumed, even if the group starts at the end of its topics.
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
                let name = SourceName {
                    topic: topic.name().to_owned(),
                    broker_name: queues[0].broker_name.clone(),
                };
                let mut entry = former.remove(&name).unwrap_or_else(|| Entry {
                    source: Source::new(self.settler.clone(), self.receiving, name.clone(), from),
                    activity: Activity::Idle,
                    asked_for_messages: None,
                    error: None,
                });
                if !entry.source.indicator.is_healthy() {
                    self.ask_if_idle(&mut entry, Demand::BeginOnly);
                }
                state.sources.insert(name, entry);
            }
            topic.indicator.report_healthy();
        }
    }

    /// Up to `max` messages; none if none has come within `wait`. An error that may pass is returned only after that time, and only
    /// if no source works.
    pub(in crate::consumer) async fn receive(
        self: &Arc<Self>,
        max: usize,
        wait: Duration,
    ) -> Result<Vec<Taken>> {
        let Membership {
            settings, stopping, ..
        } = self.membership();
        let begun = Instant::now();
        let deadline = begun + wait.min(FOREVER);
        self.give_head_start(max).await;
        loop {
            let changed = self.changed.notified();
            if stopping.is_cancelled() {
                return Err(Error::Closed);
            }
            let now = Instant::now();
            let wake_at = {
                let state = &mut *self.state.lock();
                let messages = self.hand_out(state, max, now);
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
                let until = deadline.clamp(now, now + settings.pull_hold.max(MIN_PERIOD));
                // Even a call that does not wait asks each source once.
                for entry in state
                    .sources
                    .values_mut()
                    .filter(|entry| now < deadline || entry.asked_for_messages < Some(begun))
                {
                    self.ask_if_idle(entry, Demand::Messages { max, until });
                }
                if now < deadline {
                    Some(deadline)
                } else {
                    last_answer_due(state, now)
                }
            };
            let Some(wake_at) = wake_at else {
                return self.nothing();
            };
            stopping
                .run_until_cancelled(timeout_at(wake_at, changed))
                .await;
        }
    }

    fn hand_out(&self, state: &mut State, max: usize, now: Instant) -> Vec<Taken> {
        // The application may have blocked the thread that was to give these back.
        let is_stale = |arrival: &Arrival| {
            !self.receiving.auto_renew
                && now > arrival.at + self.receiving.invisible_time.max(MAX_STAY)
        };
        let first = state.messages.partition_point(is_stale);
        let end = state.messages.len().min(first.saturating_add(max));
        state
            .messages
            .drain(first..end)
            .map(|arrival| arrival.message)
            .collect()
    }

    /// The result of a call that has waited in vain.
    fn nothing(&self) -> Result<Vec<Taken>> {
        let status = self.membership().status();
        match status.problems.into_iter().next() {
            Some(problem) if status.state == ConsumerState::Failing => Err(problem.error),
            _ => Ok(Vec::new()),
        }
    }

    async fn give_head_start(self: &Arc<Self>, max: usize) {
        let changed = self.changed.notified();
        {
            let state = &mut *self.state.lock();
            if !state.messages.is_empty() {
                return;
            }
            let entry = state
                .given_back_to
                .pop_front()
                .and_then(|name| state.sources.get_mut(&name));
            let Some(entry) = entry.filter(|entry| entry.activity == Activity::Idle) else {
                return;
            };
            self.ask_if_idle(
                entry,
                Demand::Messages {
                    max,
                    until: Instant::now(),
                },
            );
        }
        _ = timeout(HEAD_START, changed).await;
    }

    fn ask_if_idle(self: &Arc<Self>, entry: &mut Entry, demand: Demand) {
        if entry.activity != Activity::Idle {
            return;
        }
        let now = Instant::now();
        entry.activity = match demand {
            Demand::BeginOnly => Activity::Asking { until: now },
            Demand::Messages { until, .. } => {
                entry.asked_for_messages = Some(now);
                Activity::Asking { until }
            }
        };
        self.requests.spawn_on(
            self.clone().ask(entry.source.clone(), demand),
            &self.membership().core.runtime,
        );
    }

    async fn ask(self: Arc<Self>, source: Arc<Source>, demand: Demand) {
        let answer = match Box::pin(source.ask(demand)).await {
            Ok(answer) => answer,
            Err(error) => return Box::pin(self.pause_after(&source, error)).await,
        };
        let has_messages = !answer.messages.is_empty();
        let at = {
            let mut state = self.state.lock();
            let at = Instant::now();
            state.messages.extend(
                answer
                    .messages
                    .into_iter()
                    .map(|message| Arrival { message, at }),
            );
            at
        };
        self.update(&source, |entry| {
            entry.activity = Activity::Idle;
            entry.error = None;
        });
        tokio::join!(source.settle(answer.leftovers), async {
            if has_messages {
                self.give_back_later(at).await;
            }
        });
    }

    async fn pause_after(&self, source: &Arc<Source>, error: Error) {
        let Membership { core, stopping, .. } = self.membership();
        let topic = &source.name.topic;
        source.indicator.report_failure(&error);
        // The retry topic only has what was left from pulling, and dead letters that were sent again.
        let fails_call = !is_transient(&error) && !topic.starts_with(name::RETRY_PREFIX);
        self.update(source, |entry| {
            entry.activity = Activity::PausingAfterError;
            entry.error = fails_call.then_some(error);
        });
        stopping
            .run_until_cancelled(async {
                tokio::join!(core.doubt_route(topic), sleep(AFTER_ERROR))
            })
            .await;
        self.update(source, |entry| entry.activity = Activity::Idle);
    }

    fn update(&self, source: &Arc<Source>, update: impl FnOnce(&mut Entry)) {
        // The route may have lost the source, and even got it again.
        if let Some(entry) = self
            .state
            .lock()
            .sources
            .get_mut(&source.name)
            .filter(|entry| Arc::ptr_eq(&entry.source, source))
        {
            update(entry);
        }
        self.changed.notify_waiters();
    }

    /// Gives back the messages that had arrived by this time, unless a call takes them soon.
    async fn give_back_later(&self, arrived: Instant) {
        let stay = (self.receiving.invisible_time / STAY_FRACTION).clamp(MIN_PERIOD, MAX_STAY);
        self.membership()
            .stopping
            .run_until_cancelled(sleep(stay))
            .await;
        let mut unwanted = Vec::new();
        {
            let state = &mut *self.state.lock();
            while let Some(Arrival { message, .. }) =
                state.messages.pop_front_if(|arrival| arrival.at <= arrived)
            {
                let queue = message.queue();
                let name = SourceName {
                    topic: queue.topic.clone(),
                    broker_name: queue.broker_name.clone(),
                };
                if !state.given_back_to.contains(&name) {
                    state.given_back_to.push_back(name);
                }
                unwanted.push(message);
            }
        }
        warn_unless_returned(
            join_all(
                unwanted
                    .iter()
                    .map(|message| message.change(Change::GiveBack)),
            )
            .await,
        );
    }

    pub(in crate::consumer) async fn acknowledge(&self, messages: &[Taken]) -> Result<()> {
        self.settler
            .acknowledge(messages.iter().map(Taken::receipt).collect())
            .await
    }

    /// The lag of the whole group. `None` unless every broker has named its part.
    pub(in crate::consumer) async fn lag(&self) -> Option<u64> {
        let Membership { core, group, .. } = self.membership();
        let queues = crate::Admin::new(core.clone())
            .received_queues(group)
            .await
            .ok()?;
        let is_unknown =
            |error: &Error| !matches!(error, Error::ReceiveLimit { .. } | Error::Stalled { .. });
        let status = self.membership().status();
        if status.state == ConsumerState::Starting
            || status
                .problems
                .iter()
                .any(|problem| is_unknown(&problem.error))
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

    /// During a stop: waits for the handlers, and cancels those that take too long.
    pub(in crate::consumer) async fn drained(&self) {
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

    /// After the member has left: waits until its requests have ended and their messages are given back.
    pub(in crate::consumer) async fn handed_over(&self) {
        self.requests.close();
        _ = timeout(
            self.membership().settings.drain().max(ANSWER_TIMEOUT),
            self.requests.wait(),
        )
        .await;
    }
}

/// Until when to wait for the requests that brokers no longer hold. `None` if there are none, or all are overdue.
fn last_answer_due(state: &State, now: Instant) -> Option<Instant> {
    let due = state
        .sources
        .values()
        .filter_map(|entry| match entry.activity {
            Activity::Asking { until } if until <= now => Some(until + ANSWER_TIMEOUT),
            _ => None,
        });
    due.max().filter(|due| *due > now)
}
