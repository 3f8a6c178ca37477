//! The table of long polls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use minimq_remoting::Responder;
use minimq_sql::Selector;
use tokio::time::Instant;

use super::plan::PullPlan;
use crate::base::{HashMap, Mutex};
use crate::clients::Admission;
use crate::selector::PullFilter;

/// If a queue has grown only by messages that a poll filters out, the poll is answered after this time, so that its
/// offset advances. So is a poll that has stopped before another member's message, since that member may have left.
const ADVANCE_OFFSET_AFTER: Duration = Duration::from_secs(5);
/// With more polls than this, closing a connection does not scan the table. The connection's polls are dropped at the
/// next timeout check instead.
const MAX_SCANNED_ON_CLOSE: usize = 1024;

pub(crate) struct LongPoll {
    pub(crate) plan: PullPlan,
    pub(crate) responder: Responder,
    deadline: Instant,
    waiting_since: Instant,
    /// Counts the request's bytes against the broker's memory limit until the poll is dropped.
    _admission: Admission,
}

impl LongPoll {
    pub(crate) fn new(
        plan: PullPlan,
        admission: Admission,
        responder: Responder,
        deadline: Instant,
    ) -> Self {
        Self {
            plan,
            responder,
            deadline,
            waiting_since: Instant::now(),
            _admission: admission,
        }
    }
}

type PollsByQueueId = HashMap<i32, Vec<LongPoll>>;

/// All long polls of the broker.
#[derive(Default)]
pub struct HeldPulls {
    topics: Mutex<HashMap<Arc<str>, PollsByQueueId>>,
    count: AtomicUsize,
}

/// A new message in a queue that has long polls with SQL selectors.
pub(crate) struct SqlArrival {
    pub(crate) topic: Arc<str>,
    pub(crate) queue_id: i32,
    pub(crate) properties: Vec<u8>,
}

impl HeldPulls {
    /// The number of long polls.
    pub fn len(&self) -> usize {
        self.count.load(Ordering::SeqCst)
    }

    /// Whether no long poll is waiting.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// For each queue: topic, queue id, number of long polls, and the longest wait so far.
    pub fn snapshot(&self) -> Vec<(String, i32, usize, Duration)> {
        let topics = self.topics.lock();
        let now = Instant::now();
        let mut all = Vec::new();
        for (topic, queues) in topics.iter() {
            for (queue_id, polls) in queues {
                let longest = polls
                    .iter()
                    .map(|poll| now.duration_since(poll.waiting_since))
                    .max()
                    .unwrap_or_default();
                all.push((topic.to_string(), *queue_id, polls.len(), longest));
            }
        }
        all
    }

    pub(super) fn add(&self, poll: LongPoll) {
        let mut topics = self.topics.lock();
        self.count.fetch_add(1, Ordering::SeqCst);
        let queues = topics.entry(poll.plan.topic.clone()).or_default();
        queues.entry(poll.plan.queue_id).or_default().push(poll);
    }

    /// Moves the polls whose tag filter may match a new message to `ready`. Returns whether the queue also has polls
    /// with SQL selectors, which need the message's properties and are left to `take_sql_matches`.
    pub(crate) fn take_tag_matches(
        &self,
        topic: &str,
        queue_id: i32,
        queue_end: i64,
        tags_code: i64,
        ready: &mut Vec<LongPoll>,
    ) -> bool {
        let mut has_selectors = false;
        self.take_from(topic, queue_id, ready, |poll| {
            if matches!(*poll.plan.filter, PullFilter::Sql(_)) {
                has_selectors = true;
                return false;
            }
            queue_end > poll.plan.offset && poll.plan.filter.may_match(tags_code)
        });
        has_selectors
    }

    /// Moves the polls whose SQL selector matches the message to `ready`. Each distinct selector is evaluated once.
    pub(crate) fn take_sql_matches(&self, arrival: &SqlArrival, ready: &mut Vec<LongPoll>) {
        let properties =
            minimq_protocol::message::properties::Properties::from_bytes(&arrival.properties);
        let mut results: BTreeMap<*const Selector, bool> = BTreeMap::new();
        self.take_from(&arrival.topic, arrival.queue_id, ready, |poll| {
            let PullFilter::Sql(selector) = &*poll.plan.filter else {
                return false;
            };
            let key = Arc::as_ptr(selector);
            *results
                .entry(key)
                .or_insert_with(|| selector.matches_properties(properties))
        });
    }

    /// Moves polls to `ready` because of a new message. Leaves the stopped ones, which would only stop again.
    pub(super) fn take_from(
        &self,
        topic: &str,
        queue_id: i32,
        ready: &mut Vec<LongPoll>,
        mut predicate: impl FnMut(&mut LongPoll) -> bool,
    ) {
        let mut topics = self.topics.lock();
        let queues = topics.get_mut(topic);
        if let Some(waiting) = queues.and_then(|queues| queues.get_mut(&queue_id)) {
            let before = ready.len();
            ready.extend(waiting.extract_if(.., |poll| !poll.plan.is_stopped && predicate(poll)));
            self.count.fetch_sub(ready.len() - before, Ordering::SeqCst);
        }
    }

    pub(super) fn take_due(
        &self,
        now: Instant,
        queue_end_of: impl Fn(&str, i32) -> i64,
    ) -> Vec<LongPoll> {
        self.take_where(|poll| {
            poll.deadline <= now
                || poll.responder.connection().is_closed()
                || (now.duration_since(poll.waiting_since) >= ADVANCE_OFFSET_AFTER
                    && queue_end_of(&poll.plan.topic, poll.plan.queue_id) > poll.plan.offset)
        })
    }

    pub(crate) fn connection_closed(&self, connection: u64) {
        if (1..=MAX_SCANNED_ON_CLOSE).contains(&self.len()) {
            drop(self.take_where(|poll| poll.responder.connection().id() == connection));
        }
    }

    pub(super) fn take_where(&self, mut predicate: impl FnMut(&LongPoll) -> bool) -> Vec<LongPoll> {
        let mut taken = Vec::new();
        let mut topics = self.topics.lock();
        topics.retain(|_, queues| {
            queues.retain(|_, waiting| {
                taken.extend(waiting.extract_if(.., |poll| predicate(poll)));
                !waiting.is_empty()
            });
            !queues.is_empty()
        });
        drop(topics);
        self.count.fetch_sub(taken.len(), Ordering::SeqCst);
        taken
    }
}
