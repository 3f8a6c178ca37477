//! Shares queues among the members of a group: decides which ones this consumer has, and takes and releases them
//! (`RebalanceImpl` of RocketMQ 4.9.8).
//!
//! When a queue changes its owner, its lock at the broker protects the change, in concurrent consumption too. The old
//! owner waits for its running handlers, commits, and unlocks the queue. The new owner locks it and then reads the
//! offset. Stock clients lock only for ordered consumption, and crashed members never unlock. So after `PATIENCE` the
//! new owner takes the queue without the lock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::Command;
use minimq_protocol::body::{ConsumerIdList, MessageQueue};
use minimq_protocol::code::request;
use minimq_protocol::header::GetConsumerListByGroupRequest;
use tokio::time::Instant;

use super::engine::{Engine, Mode};
use super::offset::start_offset;
use super::queue::AssignedQueue;
use crate::error::{Error, Result};
use crate::rebalance::AllocationError;

/// How long concurrent handlers may continue when their queue is released.
const FINISH: Duration = Duration::from_secs(2);
/// After this time, a queue of concurrent consumption is taken even if another member still has its lock.
const PATIENCE: Duration = Duration::from_secs(3);
/// How often to try to lock a queue that another member is releasing.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// When to try again if a topic has no route or a broker did not answer.
const TRY_AGAIN: Duration = Duration::from_secs(1);

impl Engine {
    /// Shares queues regularly and on request.
    pub(super) async fn keep_balanced(self: Arc<Self>) {
        loop {
            let complete = self.rebalance().await;
            let every = match complete {
                true => self.settings.rebalance_every,
                false if self.is_handed_over() => ASK_AGAIN,
                false => TRY_AGAIN,
            };
            let every = every.min(self.settings.rebalance_every);
            let _ = tokio::time::timeout(every, self.wanted.notified()).await;
        }
    }

    /// Whether another member is releasing a queue for this consumer.
    fn is_handed_over(&self) -> bool {
        let refused = self.refused.lock();
        refused.values().any(|since| since.elapsed() < PATIENCE)
    }

    /// Whether queues are locked. Not needed if every member has all queues.
    pub(super) fn locks_queues(&self) -> bool {
        !self.settings.broadcast && self.fixed.lock().is_none()
    }

    /// Shares the queues of all topics. Returns false if that failed for a topic.
    pub(crate) async fn rebalance(self: &Arc<Self>) -> bool {
        let _round = self.rebalance_lock.lock().await;
        if self.is_suspended() || self.stopping.is_cancelled() || self.settings.receiving.is_some()
        {
            return true;
        }
        let fixed = self.fixed.lock().clone();
        let mut complete = true;
        let mut topics = BTreeSet::new();
        let shared_out: Vec<(String, Result<BTreeSet<MessageQueue>>)> = match fixed {
            Some(queues) => {
                let mut by_topic: BTreeMap<String, BTreeSet<MessageQueue>> = BTreeMap::new();
                for queue in queues {
                    by_topic
                        .entry(queue.topic.clone())
                        .or_default()
                        .insert(queue);
                }
                by_topic
                    .into_iter()
                    .map(|(topic, queues)| (topic, Ok(queues)))
                    .collect()
            }
            None => {
                let subscribed: Vec<String> = self.subscriptions.read().keys().cloned().collect();
                join_all(subscribed.into_iter().map(|topic| async move {
                    let part = self.part_of(&topic).await;
                    (topic, part)
                }))
                .await
            }
        };
        for (topic, part) in shared_out {
            topics.insert(topic.clone());
            match part {
                Ok(part) => complete &= self.apply(&topic, &part).await,
                Err(error) => {
                    complete = false;
                    if !matches!(error, Error::TopicNotFound { .. }) {
                        tracing::debug!(%topic, group = self.group, %error, "the queues stay as they are");
                    }
                }
            }
        }
        let gone: Vec<MessageQueue> = {
            let queues = self.queues.lock();
            queues
                .keys()
                .filter(|queue| !topics.contains(&queue.topic))
                .cloned()
                .collect()
        };
        for queue in gone {
            self.release(&queue, None);
        }
        complete
    }

    /// The queues of a topic that this consumer should have.
    async fn part_of(&self, topic: &str) -> Result<BTreeSet<MessageQueue>> {
        let route = self.core.route(topic).await?;
        self.first_queues
            .lock()
            .entry(topic.to_owned())
            .or_insert_with(|| route.readable.clone());
        if self.settings.broadcast {
            return Ok(route.readable.iter().cloned().collect());
        }
        let addr = route.any_broker().ok_or_else(|| Error::NoQueue {
            topic: topic.to_owned(),
            wanted: "consume from",
        })?;
        let header = GetConsumerListByGroupRequest {
            consumer_group: &self.group,
        };
        let request = Command::request_with(request::GET_CONSUMER_LIST_BY_GROUP, &header);
        let answer = match self
            .core
            .call(addr, request, self.core.settings.request_timeout)
            .await
        {
            Ok(answer) => answer,
            Err(error) => {
                if matches!(error, Error::Call(_)) {
                    self.core.doubt_route(topic).await;
                }
                self.core.want_heartbeat();
                return Err(error);
            }
        };
        let ids = ConsumerIdList::from_json(&answer.body)
            .map_err(|error| Error::bad_answer(addr, error))?
            .consumer_id_list;
        let own = &self.core.client_id;
        if ids.iter().filter(|id| *id == own).count() > 1 {
            tracing::warn!(group = self.group, client_id = %own, "this client id is listed twice: by an old connection that the broker still considers open, or by another client, which must have an instance name of its own");
        }
        match self
            .settings
            .allocation
            .allocate(own, &route.readable, &ids)
        {
            Ok(part) => Ok(part
                .into_iter()
                .filter(|queue| queue.topic == topic)
                .collect()),
            Err(error) => {
                if matches!(error, AllocationError::NotAMember(_)) {
                    // The broker does not know this client, because it was restarted or has not received the
                    // heartbeat yet.
                    self.core.want_heartbeat();
                }
                Err(Error::invalid("allocation", error.to_string()))
            }
        }
    }

    /// Takes and releases queues of a topic until the consumer has exactly these. Returns false if one could not be
    /// taken yet.
    async fn apply(self: &Arc<Self>, topic: &str, part: &BTreeSet<MessageQueue>) -> bool {
        let (lost, new) = {
            let queues = self.queues.lock();
            let releasing = self.releasing.lock();
            let of_topic = queues.iter().filter(|(queue, _)| queue.topic == topic);
            // If the tasks of a queue have ended unexpectedly, nothing pulls it any more, so take it again.
            let lost: Vec<_> = of_topic
                .filter(|(queue, state)| !part.contains(queue) || state.has_ended())
                .map(|(queue, _)| queue.clone())
                .collect();
            let new: Vec<_> = part
                .iter()
                .filter(|queue| !queues.contains_key(queue) && !releasing.contains(queue))
                .cloned()
                .collect();
            (lost, new)
        };
        for queue in &lost {
            self.release(queue, None);
        }
        let still = |queue: &MessageQueue| queue.topic != topic || part.contains(queue);
        self.refused.lock().retain(|queue, _| still(queue));
        let wanted = new.len();
        let taken = self.take(new).await;
        if !lost.is_empty() || !taken.is_empty() {
            self.assignment_changed(topic);
        }
        taken.len() == wanted
            && !self
                .releasing
                .lock()
                .iter()
                .any(|queue| part.contains(queue))
    }

    /// Takes queues: locks them if necessary, finds the start offset, and starts to pull. Returns the queues that
    /// were taken.
    async fn take(self: &Arc<Self>, mut new: Vec<MessageQueue>) -> Vec<MessageQueue> {
        if new.is_empty() {
            return new;
        }
        if self.locks_queues() {
            let locked = self.lock(new.clone()).await;
            let must = matches!(self.mode, Mode::Ordered(_));
            let mut refused = self.refused.lock();
            new.retain(|queue| {
                if locked.contains(queue) {
                    return true;
                }
                let since = *refused.entry(queue.clone()).or_insert_with(Instant::now);
                !must && since.elapsed() >= PATIENCE
            });
        }
        let starts = join_all(new.into_iter().map(|queue| async move {
            let is_first = |first: &Arc<[MessageQueue]>| first.contains(&queue);
            let is_added = self
                .first_queues
                .lock()
                .get(&queue.topic)
                .is_some_and(|first| !is_first(first));
            let from = (self.settings.from, is_added);
            let start = start_offset(&self.core, &self.offsets, &self.group, &queue, from).await;
            (queue, start)
        }))
        .await;
        let mut taken = Vec::new();
        for (queue, start) in starts {
            match start {
                Ok(start) => {
                    self.refused.lock().remove(&queue);
                    let assigned = AssignedQueue::new(queue.clone(), start.offset);
                    if !start.is_stored {
                        // Otherwise the next start would count as the first, and could begin after new messages.
                        assigned.committed(-1);
                        let _ = self
                            .offsets
                            .commit(&self.core, &self.group, &queue, start.offset, false)
                            .await;
                    }
                    if !self.enter(assigned) {
                        break;
                    }
                    taken.push(queue);
                }
                Err(error) => {
                    tracing::debug!(%queue, group = self.group, %error, "cannot start consuming the queue yet")
                }
            }
        }
        taken
    }

    /// Adds a queue to this consumer and starts to pull it. Returns false if the consumer is stopping.
    fn enter(self: &Arc<Self>, queue: AssignedQueue) -> bool {
        let state = Arc::new(queue);
        let mut queues = self.queues.lock();
        // Shutdown releases the queues in this table. One that is added later would be pulled for ever.
        if self.stopping.is_cancelled() {
            return false;
        }
        // Start the tasks first: a queue in the table without tasks counts as ended.
        self.begin(state.clone());
        self.releasing.lock().remove(&*state.queue);
        queues.insert((*state.queue).clone(), state);
        true
    }

    /// Releases a queue in the background: stops pulling, waits for running handlers (for ordered ones without a
    /// limit), commits, and unlocks. `restart` commits this offset instead and then takes the queue again. Returns
    /// false if the queue does not belong to this consumer or is already being released.
    pub(crate) fn release(self: &Arc<Self>, queue: &MessageQueue, restart: Option<i64>) -> bool {
        let state = {
            let mut queues = self.queues.lock();
            let Some(state) = queues.remove(queue) else {
                return false;
            };
            // Move it under both locks: a queue that is in neither table would be taken a second time.
            self.releasing.lock().insert(queue.clone());
            state
        };
        state.dropped.cancel();
        let (engine, queue) = (self.clone(), queue.clone());
        self.tasks.spawn(async move {
            let ordered = matches!(engine.mode, Mode::Ordered(_));
            let patience = match ordered || restart.is_some() {
                true => engine.settings.drain,
                false => engine.settings.drain.min(FINISH),
            };
            let ended = tokio::time::timeout(patience, state.ended());
            if ended.await.is_err() && ordered && restart.is_none() {
                // To keep the order, no other member may begin while the handler runs.
                state.ended().await;
            }
            let committed = match restart {
                Some(offset) => {
                    engine
                        .offsets
                        .commit(&engine.core, &engine.group, &queue, offset, true)
                        .await
                }
                None => engine.commit(&state, true).await,
            };
            if let Err(error) = committed {
                tracing::debug!(%queue, %error, "the offset of a released queue was not committed");
            }
            let goes_on = restart.is_some_and(|offset| engine.enter(state.restarted(offset)));
            if goes_on {
                // The application may have been notified meanwhile that this queue is not assigned.
                engine.assignment_changed(&queue.topic);
            } else {
                if engine.locks_queues() {
                    engine.unlock(vec![queue.clone()]).await;
                }
                engine.releasing.lock().remove(&queue);
            }
            engine.released.notify_waiters();
            engine.want_rebalance();
        });
        true
    }

    /// Continues at another offset. Returns when the queue has started there, or false if it no longer belongs to
    /// this consumer.
    pub(crate) async fn restart_at(self: &Arc<Self>, queue: MessageQueue, offset: i64) -> bool {
        let mut restarted = false;
        loop {
            // Register before looking, so that no end in between is missed.
            let released = self.released.notified();
            restarted = restarted || self.release(&queue, Some(offset));
            // Also use this offset if the queue is already being released for another reason, because it is newer.
            if !self.releasing.lock().contains(&queue) {
                return restarted;
            }
            released.await;
        }
    }

    fn assignment_changed(&self, topic: &str) {
        if let Some(subscription) = self.subscription(topic) {
            subscription.bump();
            self.core.want_heartbeat();
        }
        let now: Vec<MessageQueue> = {
            let queues = self.queues.lock();
            queues
                .keys()
                .filter(|queue| queue.topic == topic)
                .cloned()
                .collect()
        };
        tracing::info!(group = self.group, %topic, queues = now.len(), "assigned queues changed");
        if let Some(callback) = &self.settings.on_assignment {
            _ = crate::panics::contain("on_assignment", || {
                callback(&self.core.strip_namespace(topic), &now)
            });
        }
    }
}
