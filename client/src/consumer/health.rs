//! Derives a consumer's state, event stream and log warnings from the health of its parts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use minimq_protocol::body::MessageQueue;
use minimq_protocol::name;
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast};

use super::status::{
    ConsumerEvent, ConsumerEvents, ConsumerPart, ConsumerProblem, ConsumerState, ConsumerStatus,
};
use crate::error::{Error, Result};

/// A message counts as stalled if the application has not finished it within this time.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(60);
/// A message also counts as stalled if it has failed this many times, and blocks later messages.
pub(super) const STALLED_AFTER_FAILURES: i32 = 3;
const MAX_UNREAD_EVENTS: usize = 256;

type IndicatorId = u64;

pub(super) struct Health {
    group: String,
    inner: Mutex<HealthState>,
    changed: Notify,
}

struct HealthState {
    state: ConsumerState,
    last_id: IndicatorId,
    /// Parts that have neither worked nor failed yet.
    untried: BTreeSet<IndicatorId>,
    /// Working parts through which messages of the subscribed topics arrive.
    delivering: BTreeSet<IndicatorId>,
    failing: BTreeMap<IndicatorId, FailingPart>,
    /// The error of the first commit or acknowledgement that the consumer has given up storing. It is kept until
    /// `check_commits` returns it.
    lost_commit: Option<Error>,
    /// The consumer was not stopped, but has ended with its runtime.
    has_runtime_ended: bool,
    /// `None` until the application subscribes to events, and after the consumer has stopped.
    events: Option<broadcast::Sender<ConsumerEvent>>,
}

struct FailingPart {
    problem: ConsumerProblem,
    is_logged: bool,
    scope: ProblemScope,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProblemScope {
    /// Only this consumer is affected.
    Member,
    /// The whole group misses messages. The consumer is then only `Degraded`, because every member has the problem: if
    /// all were `Failing`, no new member would become ready, and a rolling deployment would be stuck.
    Group,
}

impl HealthState {
    fn emit(&self, event: ConsumerEvent) {
        if let Some(events) = &self.events {
            // All readers may have gone.
            _ = events.send(event);
        }
    }

    fn set_state(&mut self, state: ConsumerState) {
        if std::mem::replace(&mut self.state, state) != state {
            self.emit(ConsumerEvent::State(state));
        }
    }

    fn derive_state(&self) -> ConsumerState {
        use ConsumerState::{Degraded, Failing, Ready, Starting, Stopped, Stopping};
        match self.state {
            Stopping | Stopped => self.state,
            Starting if !self.untried.is_empty() => Starting,
            // An untried part may have replaced a failing one, which is not yet a recovery.
            Failing if !self.untried.is_empty() && self.delivering.is_empty() => Failing,
            _ if self.failing.is_empty() => Ready,
            _ if self.delivering.is_empty() && self.has_member_problem() => Failing,
            _ => Degraded,
        }
    }

    fn has_member_problem(&self) -> bool {
        self.failing
            .values()
            .any(|failing| failing.scope == ProblemScope::Member)
    }

    fn problems(&self) -> impl Iterator<Item = &ConsumerProblem> {
        self.failing.values().map(|failing| &failing.problem)
    }

    fn forget(&mut self, id: IndicatorId) {
        self.untried.remove(&id);
        self.delivering.remove(&id);
        if let Some(failing) = self.failing.remove(&id) {
            self.emit(ConsumerEvent::Resolved(failing.problem.part));
        }
    }
}

impl Health {
    pub(super) fn new(group: String) -> Arc<Self> {
        let inner = HealthState {
            state: ConsumerState::Starting,
            last_id: 0,
            untried: BTreeSet::new(),
            delivering: BTreeSet::new(),
            failing: BTreeMap::new(),
            lost_commit: None,
            has_runtime_ended: false,
            events: None,
        };
        Arc::new(Self {
            group,
            inner: Mutex::new(inner),
            changed: Notify::new(),
        })
    }

    fn change<T>(&self, change: impl FnOnce(&mut HealthState) -> T) -> T {
        let mut inner = self.inner.lock();
        let result = change(&mut inner);
        let state = inner.derive_state();
        inner.set_state(state);
        self.changed.notify_waiters();
        result
    }

    async fn wait_for<T>(&self, check: impl Fn(&HealthState) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = check(&self.inner.lock()) {
                return result;
            }
            changed.await;
        }
    }

    pub(super) fn indicator(self: &Arc<Self>, part: ConsumerPart) -> HealthIndicator {
        let id = self.change(|inner| {
            inner.last_id += 1;
            inner.untried.insert(inner.last_id);
            inner.last_id
        });
        HealthIndicator {
            health: self.clone(),
            id,
            part,
            scope: ProblemScope::Member,
            is_healthy: AtomicBool::new(false),
        }
    }

    /// The problem lasts until the returned indicator is dropped.
    pub(super) fn report_group_problem(
        self: &Arc<Self>,
        part: ConsumerPart,
        error: &Error,
    ) -> HealthIndicator {
        let mut indicator = self.indicator(part);
        indicator.scope = ProblemScope::Group;
        indicator.report_failure(error);
        indicator
    }

    /// Call this once the initial indicators are registered. It derives the state again, so that a consumer without any
    /// indicator becomes ready.
    pub(super) fn mark_started(&self) {
        self.change(|_| ());
    }

    /// Forgets any earlier lost commit, so that `stop` reports only commits lost while stopping.
    pub(super) fn mark_stopping(&self) {
        self.change(|inner| {
            inner.lost_commit = None;
            if inner.state != ConsumerState::Stopped {
                inner.set_state(ConsumerState::Stopping);
            }
        });
    }

    pub(super) fn mark_stopped(&self) {
        self.change(|inner| {
            inner.set_state(ConsumerState::Stopped);
            inner.failing.clear();
            inner.events = None;
        });
    }

    /// Leaves one problem, which says why the consumer is stopped.
    pub(super) fn mark_runtime_ended(&self) {
        self.change(|inner| {
            if inner.state == ConsumerState::Stopped {
                return;
            }
            let problem = ConsumerProblem {
                part: ConsumerPart::Consumer,
                error: Error::RuntimeEnded,
                since: SystemTime::now(),
            };
            inner.emit(ConsumerEvent::Problem(problem.clone()));
            inner.set_state(ConsumerState::Stopped);
            inner.events = None;
            inner.has_runtime_ended = true;
            inner.last_id += 1;
            let failing = FailingPart {
                problem,
                is_logged: false,
                scope: ProblemScope::Member,
            };
            inner.failing = BTreeMap::from([(inner.last_id, failing)]);
        });
    }

    pub(super) fn check_runtime(&self) -> Result<()> {
        match self.inner.lock().has_runtime_ended {
            true => Err(Error::RuntimeEnded),
            false => Ok(()),
        }
    }

    pub(super) fn emit(&self, event: ConsumerEvent) {
        self.inner.lock().emit(event);
    }

    pub(super) fn report_lost_commit(&self, queue: &MessageQueue, offset: i64, cause: Error) {
        let error = Error::CommitLost {
            queue: queue.clone(),
            offset,
            source: Box::new(cause),
        };
        tracing::warn!(group = self.group, "{error}");
        let mut inner = self.inner.lock();
        inner.emit(ConsumerEvent::CommitLost(error.clone()));
        inner.lost_commit.get_or_insert(error);
    }

    /// Fails if a commit was lost since the last call. Once the consumer is stopping, the error is kept, so that every
    /// caller of `stop` gets it.
    pub(super) fn check_commits(&self) -> Result<()> {
        let mut inner = self.inner.lock();
        let lost = match inner.state {
            ConsumerState::Stopping | ConsumerState::Stopped => inner.lost_commit.clone(),
            _ => inner.lost_commit.take(),
        };
        lost.map_or(Ok(()), Err)
    }

    pub(super) async fn wait_until_all_tried(&self) {
        self.wait_for(|inner| inner.untried.is_empty().then_some(()))
            .await;
    }

    /// Waits until all parts are tried and the consumer is not failing. Fails if the consumer stops, or has a problem
    /// that is not retryable.
    pub(super) async fn ready(&self) -> Result<()> {
        self.wait_for(|inner| {
            if inner.has_runtime_ended {
                return Some(Err(Error::RuntimeEnded));
            }
            if matches!(
                inner.state,
                ConsumerState::Stopping | ConsumerState::Stopped
            ) {
                return Some(Err(Error::Closed));
            }
            if let Some(permanent) = inner
                .problems()
                .find(|problem| !problem.error.is_retryable())
            {
                return Some(Err(permanent.error.clone()));
            }
            (inner.untried.is_empty() && inner.state != ConsumerState::Failing).then_some(Ok(()))
        })
        .await
    }

    /// Waits until access control refuses some part of the consumer.
    pub(super) async fn access_failure(&self) -> Error {
        self.wait_for(|inner| {
            let is_refused = |problem: &&ConsumerProblem| problem.error.is_access_failure();
            Some(inner.problems().find(is_refused)?.error.clone())
        })
        .await
    }

    pub(super) fn status(&self, held_bytes: usize) -> ConsumerStatus {
        let inner = self.inner.lock();
        ConsumerStatus {
            state: inner.state,
            problems: inner.problems().cloned().collect(),
            held_bytes,
        }
    }

    pub(super) fn events(&self) -> ConsumerEvents {
        let mut inner = self.inner.lock();
        let mut initial_events = vec![ConsumerEvent::State(inner.state)];
        if inner.state == ConsumerState::Stopped {
            return ConsumerEvents::new(initial_events, None);
        }
        initial_events.extend(inner.problems().cloned().map(ConsumerEvent::Problem));
        let events = inner
            .events
            .get_or_insert_with(|| broadcast::Sender::new(MAX_UNREAD_EVENTS));
        ConsumerEvents::new(initial_events, Some(events.subscribe()))
    }
}

/// Reports the health of one part. Dropping it removes the part, and resolves the part's problem.
pub(super) struct HealthIndicator {
    health: Arc<Health>,
    id: IndicatorId,
    part: ConsumerPart,
    scope: ProblemScope,
    /// Cached here, so that a successful request need not lock the `HealthState`.
    is_healthy: AtomicBool,
}

impl HealthIndicator {
    pub(super) fn is_healthy(&self) -> bool {
        self.is_healthy.load(Relaxed)
    }

    pub(super) fn is_failing(&self) -> bool {
        self.health.inner.lock().failing.contains_key(&self.id)
    }

    pub(super) fn report_healthy(&self) {
        if self.is_healthy() {
            return;
        }
        // A topic's part only looks up the queues, so it delivers nothing. Parts of the retry topic do not count,
        // because that topic has no new messages.
        let delivers = match &self.part {
            ConsumerPart::Consumer | ConsumerPart::Topic(_) => false,
            ConsumerPart::Queue(MessageQueue { topic, .. })
            | ConsumerPart::Broker { topic, .. } => !topic.starts_with(name::RETRY_PREFIX),
        };
        self.health.change(|inner| {
            self.is_healthy.store(true, Relaxed);
            inner.forget(self.id);
            if delivers {
                inner.delivering.insert(self.id);
            }
        });
    }

    /// Logs one warning for each kind of error. A new route or connection often helps, so a retryable error is logged
    /// only from the second failure in a row.
    pub(super) fn report_failure(&self, error: &Error) {
        let must_warn = self.health.change(|inner| {
            self.is_healthy.store(false, Relaxed);
            inner.untried.remove(&self.id);
            inner.delivering.remove(&self.id);
            let previous = inner.failing.remove(&self.id);
            let problem = ConsumerProblem {
                part: self.part.clone(),
                error: error.clone(),
                since: previous
                    .as_ref()
                    .map_or_else(SystemTime::now, |previous| previous.problem.since),
            };
            let deserves_warning = previous.is_some() || !error.is_retryable();
            let previous_of_same_kind =
                previous.filter(|previous| previous.problem.error.kind() == error.kind());
            if previous_of_same_kind.is_none() {
                inner.emit(ConsumerEvent::Problem(problem.clone()));
            }
            inner.failing.insert(
                self.id,
                FailingPart {
                    problem,
                    is_logged: deserves_warning,
                    scope: self.scope,
                },
            );
            deserves_warning && !previous_of_same_kind.is_some_and(|previous| previous.is_logged)
        });
        if must_warn {
            tracing::warn!(group = self.health.group, %error, "{} is held up; the consumer keeps trying", self.part);
        } else {
            tracing::debug!(group = self.health.group, %error, "{} is held up", self.part);
        }
    }
}

impl Drop for HealthIndicator {
    fn drop(&mut self) {
        self.health.change(|inner| inner.forget(self.id));
    }
}
