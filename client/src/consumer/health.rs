//! How a consumer is. Each part of its work has an [`Indicator`]. Together they give its state, its events and its warnings.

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

/// A message that stays with the application for this long is reported.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(60);
/// So is a message that has failed this often, if later ones wait for it.
pub(super) const STALLED_AFTER_FAILURES: i32 = 3;
/// How far a reader of events may fall behind.
const MAX_UNREAD_EVENTS: usize = 256;

type IndicatorId = u64;

pub(super) struct Health {
    group: String,
    board: Mutex<Board>,
    changed: Notify,
}

struct Board {
    state: ConsumerState,
    last_id: IndicatorId,
    /// Parts that have neither worked nor failed yet.
    untried: BTreeSet<IndicatorId>,
    /// Working parts through which messages of the subscribed topics arrive.
    delivering: BTreeSet<IndicatorId>,
    failing: BTreeMap<IndicatorId, Failing>,
    /// The first lost commit that no call has returned yet.
    lost_commit: Option<Error>,
    /// `None` before the first reader, and after the last event.
    events: Option<broadcast::Sender<ConsumerEvent>>,
}

struct Failing {
    problem: ConsumerProblem,
    is_logged: bool,
    scope: Scope,
}

/// Whose messages a problem holds up.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    Member,
    /// Such a problem never makes a member unready. During a deployment, the new members could otherwise not replace the old ones.
    Group,
}

impl Board {
    fn emit(&self, event: ConsumerEvent) {
        if let Some(events) = &self.events {
            // All readers may have gone.
            _ = events.send(event);
        }
    }

    fn enter(&mut self, state: ConsumerState) {
        if std::mem::replace(&mut self.state, state) != state {
            self.emit(ConsumerEvent::State(state));
        }
    }

    fn summary(&self) -> ConsumerState {
        use ConsumerState::{Degraded, Failing, Ready, Starting, Stopped, Stopping};
        match self.state {
            Stopping | Stopped => self.state,
            Starting if !self.untried.is_empty() => Starting,
            Failing if !self.untried.is_empty() && self.delivering.is_empty() => Failing,
            _ if self.failing.is_empty() => Ready,
            _ if self.delivering.is_empty() && self.has_own_problem() => Failing,
            _ => Degraded,
        }
    }

    fn has_own_problem(&self) -> bool {
        self.failing
            .values()
            .any(|failing| failing.scope == Scope::Member)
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
        let board = Board {
            state: ConsumerState::Starting,
            last_id: 0,
            untried: BTreeSet::new(),
            delivering: BTreeSet::new(),
            failing: BTreeMap::new(),
            lost_commit: None,
            events: None,
        };
        Arc::new(Self {
            group,
            board: Mutex::new(board),
            changed: Notify::new(),
        })
    }

    fn change<T>(&self, change: impl FnOnce(&mut Board) -> T) -> T {
        let mut board = self.board.lock();
        let result = change(&mut board);
        let state = board.summary();
        board.enter(state);
        self.changed.notify_waiters();
        result
    }

    async fn wait_for<T>(&self, check: impl Fn(&Board) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(result) = check(&self.board.lock()) {
                return result;
            }
            changed.await;
        }
    }

    /// Adds a part that has not been tried yet.
    pub(super) fn indicator(self: &Arc<Self>, part: ConsumerPart) -> Indicator {
        let id = self.change(|board| {
            board.last_id += 1;
            board.untried.insert(board.last_id);
            board.last_id
        });
        Indicator {
            health: self.clone(),
            id,
            part,
            scope: Scope::Member,
            is_working: AtomicBool::new(false),
        }
    }

    /// Reports that the group misses messages, until the result is dropped.
    pub(super) fn group_problem(self: &Arc<Self>, part: ConsumerPart, error: &Error) -> Indicator {
        let mut indicator = self.indicator(part);
        indicator.scope = Scope::Group;
        indicator.fails(error);
        indicator
    }

    /// The first parts have their indicators. A consumer without any is ready now.
    pub(super) fn started(&self) {
        self.change(|_| ());
    }

    /// From now on, only the commits that the stop loses are kept.
    pub(super) fn stopping(&self) {
        self.change(|board| {
            board.lost_commit = None;
            board.enter(ConsumerState::Stopping);
        });
    }

    pub(super) fn stopped(&self) {
        self.change(|board| {
            board.enter(ConsumerState::Stopped);
            board.failing.clear();
            board.events = None;
        });
    }

    pub(super) fn emit(&self, event: ConsumerEvent) {
        self.board.lock().emit(event);
    }

    pub(super) fn commit_lost(&self, queue: &MessageQueue, offset: i64, cause: Error) {
        let error = Error::CommitLost {
            queue: queue.clone(),
            offset,
            source: Box::new(cause),
        };
        tracing::warn!(group = self.group, "{error}");
        let mut board = self.board.lock();
        board.emit(ConsumerEvent::CommitLost(error.clone()));
        board.lost_commit.get_or_insert(error);
    }

    /// Fails if a commit was lost since the last call. The result of a stop stays, because every caller gets it.
    pub(super) fn check_commits(&self) -> Result<()> {
        let mut board = self.board.lock();
        let lost = match board.state {
            ConsumerState::Stopping | ConsumerState::Stopped => board.lost_commit.clone(),
            _ => board.lost_commit.take(),
        };
        lost.map_or(Ok(()), Err)
    }

    pub(super) async fn all_tried(&self) {
        self.wait_for(|board| board.untried.is_empty().then_some(()))
            .await;
    }

    pub(super) async fn ready(&self) -> Result<()> {
        self.wait_for(|board| {
            if matches!(
                board.state,
                ConsumerState::Stopping | ConsumerState::Stopped
            ) {
                return Some(Err(Error::Closed));
            }
            if let Some(lasting) = board
                .problems()
                .find(|problem| !problem.error.is_retryable())
            {
                return Some(Err(lasting.error.clone()));
            }
            (board.untried.is_empty() && board.state != ConsumerState::Failing).then_some(Ok(()))
        })
        .await
    }

    pub(super) fn status(&self, held_bytes: usize) -> ConsumerStatus {
        let board = self.board.lock();
        ConsumerStatus {
            state: board.state,
            problems: board.problems().cloned().collect(),
            held_bytes,
        }
    }

    pub(super) fn events(&self) -> ConsumerEvents {
        let mut board = self.board.lock();
        let mut first = vec![ConsumerEvent::State(board.state)];
        if board.state == ConsumerState::Stopped {
            return ConsumerEvents::new(first, None);
        }
        first.extend(board.problems().cloned().map(ConsumerEvent::Problem));
        let events = board
            .events
            .get_or_insert_with(|| broadcast::Sender::new(MAX_UNREAD_EVENTS));
        ConsumerEvents::new(first, Some(events.subscribe()))
    }
}

/// Says whether one part works. The part counts until this is dropped.
pub(super) struct Indicator {
    health: Arc<Health>,
    id: IndicatorId,
    part: ConsumerPart,
    scope: Scope,
    /// Saves each successful request the lock of the board.
    is_working: AtomicBool,
}

impl Indicator {
    pub(super) fn is_working(&self) -> bool {
        self.is_working.load(Relaxed)
    }

    pub(super) fn is_failing(&self) -> bool {
        self.health.board.lock().failing.contains_key(&self.id)
    }

    pub(super) fn works(&self) {
        if self.is_working() {
            return;
        }
        let delivers = match &self.part {
            ConsumerPart::Topic(_) => false,
            ConsumerPart::Queue(MessageQueue { topic, .. })
            | ConsumerPart::Broker { topic, .. } => !topic.starts_with(name::RETRY_PREFIX),
        };
        self.health.change(|board| {
            self.is_working.store(true, Relaxed);
            board.forget(self.id);
            if delivers {
                board.delivering.insert(self.id);
            }
        });
    }

    /// Logs one warning for each kind of error. A new route or connection often helps, so a retryable error is logged only when it
    /// comes again.
    pub(super) fn fails(&self, error: &Error) {
        let must_warn = self.health.change(|board| {
            self.is_working.store(false, Relaxed);
            board.untried.remove(&self.id);
            board.delivering.remove(&self.id);
            let before = board.failing.remove(&self.id);
            let problem = ConsumerProblem {
                part: self.part.clone(),
                error: error.clone(),
                since: before
                    .as_ref()
                    .map_or_else(SystemTime::now, |before| before.problem.since),
            };
            let is_logged = before.is_some() || !error.is_retryable();
            let same = before.filter(|before| before.problem.error.kind() == error.kind());
            if same.is_none() {
                board.emit(ConsumerEvent::Problem(problem.clone()));
            }
            board.failing.insert(
                self.id,
                Failing {
                    problem,
                    is_logged,
                    scope: self.scope,
                },
            );
            is_logged && !same.is_some_and(|same| same.is_logged)
        });
        if must_warn {
            tracing::warn!(group = self.health.group, %error, "{} is held up; the consumer keeps trying", self.part);
        } else {
            tracing::debug!(group = self.health.group, %error, "{} is held up", self.part);
        }
    }
}

impl Drop for Indicator {
    fn drop(&mut self) {
        self.health.change(|board| board.forget(self.id));
    }
}
