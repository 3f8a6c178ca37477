//! The queues assigned to a consumer. Each has its own task, so a hung broker delays only its own queues. `mod.rs`
//! defines the stages of a queue.
//!
//! A consumer calls the methods in this order:
//!
//! 1. To start, it calls `open` and `record_start_offsets`, sends its first heartbeat, and calls `commit_start_offsets`
//!    and `start`.
//! 2. While it runs, it calls `set_topic` after each rebalance, or `replace_all` if the application chooses the queues.
//!    A `PullConsumer` gets its messages through `take`.
//! 3. To stop, it calls `wait_until_drained`, leaves the group, and calls `wait_until_handed_over`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use minimq_protocol::body::MessageQueue;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::commit::commit;
use super::continuity::Continuity;
use super::locks::QueueLocks;
use super::offset_store::{CommitKind, OFFSET_TIMEOUT, OffsetStore};
use super::owner::{QueueRunner, StageTrackers};
use super::queue::AssignedQueue;
use super::slot::QueueSlot;
use super::start::StartOffsets;
use crate::connection::queue_offsets::OffsetSource;
use crate::consumer::handler::Handler;
use crate::consumer::membership::Membership;
use crate::consumer::status::ConsumerEvent;
use crate::error::effects::SideEffects;
use crate::error::{Error, Result};
use crate::message::delivery::Delivery;
use crate::message::job::Job;
use crate::system::panics::catch_panic;

/// How long a step that involves all queues waits for the queues of a slow broker.
const SLOW_BROKER_TIMEOUT: Duration = Duration::from_secs(1);

pub(in crate::consumer) struct Assignment {
    runner: QueueRunner,
    /// Whether the application chooses the queues, instead of a rebalance.
    pub(in crate::consumer) is_manual: bool,
    table: Mutex<AssignmentTable>,
}

#[derive(Default)]
struct AssignmentTable {
    assigned: BTreeMap<String, BTreeSet<MessageQueue>>,
    /// One slot for each running queue task, including revoked queues that are still draining. Such a queue is
    /// reacquired only after its task has ended.
    slots: BTreeMap<MessageQueue, Arc<QueueSlot>>,
    /// The topics for which `release_stale_locks` has run.
    stale_locks_released: BTreeSet<String>,
    /// The queue from which `take` last returned messages. The next call begins after it, so that the queues take
    /// turns.
    last_polled: Option<Arc<MessageQueue>>,
}

impl AssignmentTable {
    fn is_assigned(&self, queue: &MessageQueue) -> bool {
        self.assigned
            .get(&queue.topic)
            .is_some_and(|queues| queues.contains(queue))
    }
}

pub(in crate::consumer) struct Batch {
    pub(in crate::consumer) queue: Arc<AssignedQueue>,
    pub(in crate::consumer) messages: Vec<Delivery>,
    pub(in crate::consumer) job: Job,
}

impl Assignment {
    pub(in crate::consumer) async fn open(
        membership: Arc<Membership>,
        handler: Option<Arc<Handler>>,
        is_manual: bool,
    ) -> Result<Arc<Self>> {
        let store = OffsetStore::open(&membership).await?;
        let shares_queues = !is_manual && !membership.settings.broadcast;
        let runner = QueueRunner {
            start_offsets: StartOffsets::new(membership.clone(), store.clone()),
            locks: shares_queues.then(|| QueueLocks::new(membership.clone(), handler.is_some())),
            fetch_state: Arc::default(),
            started: CancellationToken::new(),
            changed: Notify::new(),
            stages: StageTrackers::new(),
            membership,
            handler,
            store,
        };
        Ok(Arc::new(Self {
            runner,
            is_manual,
            table: Mutex::default(),
        }))
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.runner.membership
    }

    /// Notes in memory where to start if the group has no offset in a queue, such as at the queue's current end. Every
    /// message sent after this call is then delivered.
    pub(in crate::consumer) async fn record_start_offsets(&self, topic: &str) {
        self.runner.start_offsets.record_fallbacks_once(topic).await;
    }

    /// Commits the queue ends that `record_start_offsets` has noted, so that other members start there too.
    ///
    /// Call this only after a heartbeat has registered the group. Otherwise, once the first queue has an offset, the
    /// broker would conclude that the group has read the topic before, and that the other queues were added since. The
    /// group would then read those queues from the beginning.
    pub(in crate::consumer) async fn commit_start_offsets(&self, topic: &str) {
        if !self.is_manual {
            self.runner.start_offsets.commit_end_offsets(topic).await;
        }
    }

    /// Returns a token that delays `start` until it is dropped. Hold it while more queues are about to be assigned.
    pub(super) fn expect_queues(&self) -> TaskTrackerToken {
        self.runner.stages.acquiring.token()
    }

    /// Waits briefly until the first queues are acquired, so that their start offsets are stored even if the consumer
    /// stops at once. Then lets pulling begin.
    pub(in crate::consumer) async fn start(self: &Arc<Self>) {
        _ = timeout(SLOW_BROKER_TIMEOUT, self.runner.stages.acquiring.wait()).await;
        self.membership().spawn(self.clone().announce_changes());
        // Cancelling `started` is the signal that lets the queue tasks begin.
        self.runner.started.cancel();
    }

    pub(super) fn set_topic(self: &Arc<Self>, topic: &str, queues: BTreeSet<MessageQueue>) {
        let mut table = self.table.lock();
        let before = table.assigned.remove(topic).unwrap_or_default();
        for queue in before.difference(&queues) {
            if let Some(slot) = table.slots.get(queue) {
                slot.revoked.cancel();
                self.runner.changed.notify_one();
            }
        }
        for queue in queues.difference(&before) {
            if !table.slots.contains_key(queue) {
                self.add_slot(&mut table, QueueSlot::new(self.membership(), queue.clone()));
            }
        }
        if !queues.is_empty() {
            table.assigned.insert(topic.to_owned(), queues);
        }
    }

    /// Unlocks the topic's queues that are not assigned to this member, in case an earlier process with the same client
    /// id left them locked. Runs once for each topic.
    pub(super) fn release_stale_locks(&self, topic: &str) {
        let core = &self.membership().core;
        // Only a client with a configured instance name keeps its client id across restarts.
        let (Some(locks), Some(_), Some(route)) = (
            &self.runner.locks,
            &core.settings.instance,
            core.routes.get(topic),
        ) else {
            return;
        };
        let mut table = self.table.lock();
        if table.stale_locks_released.insert(topic.to_owned()) {
            route
                .readable
                .iter()
                .filter(|queue| !table.is_assigned(queue))
                .for_each(|queue| locks.release_stale(queue));
        }
    }

    pub(in crate::consumer) fn replace_all(self: &Arc<Self>, queues: Vec<MessageQueue>) {
        // Topics that are missing from `queues` keep an empty set, so that their queues are revoked.
        let mut by_topic = BTreeMap::from_iter(
            self.topics()
                .into_iter()
                .map(|topic| (topic, BTreeSet::new())),
        );
        for queue in queues {
            by_topic
                .entry(queue.topic.clone())
                .or_default()
                .insert(queue);
        }
        for (topic, queues) in by_topic {
            self.set_topic(&topic, queues);
        }
    }

    fn add_slot(self: &Arc<Self>, table: &mut AssignmentTable, slot: Arc<QueueSlot>) {
        // Stopping the consumer revokes all slots, and then waits until all tokens of `stages` are dropped. Take the
        // tokens before checking for revocation, so that a concurrent stop either prevents this task or waits for it.
        let stage_tokens = self.runner.stages.begin();
        if slot.revoked.is_cancelled() {
            return;
        }
        table.slots.insert((*slot.queue).clone(), slot.clone());
        self.runner
            .fetch_state
            .queue_count
            .fetch_add(1, Ordering::Relaxed);
        let this = self.clone();
        self.membership().core.runtime.spawn(async move {
            this.runner.run_queue(&slot, stage_tokens).await;
            this.runner
                .fetch_state
                .queue_count
                .fetch_sub(1, Ordering::Relaxed);
            let mut table = this.table.lock();
            table.slots.remove(&*slot.queue);
            // The task has ended, but the queue is assigned: either its lock was lost, or it was assigned to this
            // consumer again while draining. Start over.
            if table.is_assigned(&slot.queue) {
                let next = QueueSlot::new(this.membership(), (*slot.queue).clone());
                next.paused.send_replace(*slot.paused.borrow());
                this.add_slot(&mut table, next);
                // Trigger a rebalance: if the lock was lost, the group's members have probably changed.
                this.membership().changed.notify_one();
            }
        });
    }

    pub(in crate::consumer) fn topics(&self) -> Vec<String> {
        self.table.lock().assigned.keys().cloned().collect()
    }

    /// The acquired queues, except those that are revoked.
    pub(in crate::consumer) fn active(&self) -> Vec<Arc<AssignedQueue>> {
        let table = self.table.lock();
        table
            .slots
            .values()
            .filter(|slot| !slot.revoked.is_cancelled())
            .filter_map(|slot| slot.owned())
            .collect()
    }

    /// The acquired queues, including revoked ones.
    fn owned(&self) -> Vec<Arc<AssignedQueue>> {
        self.table
            .lock()
            .slots
            .values()
            .filter_map(|slot| slot.owned())
            .collect()
    }

    pub(in crate::consumer) fn unfinished_message_count(&self) -> usize {
        self.owned()
            .iter()
            .map(|queue| queue.with_buffer(|messages| messages.len()))
            .sum()
    }

    /// Notified when [`Self::take`] may find messages.
    pub(super) fn arrived(&self) -> &Notify {
        &self.runner.fetch_state.arrived
    }

    pub(super) fn slots(&self) -> Vec<Arc<QueueSlot>> {
        self.table.lock().slots.values().cloned().collect()
    }

    pub(super) fn take(&self, max: usize) -> Option<Batch> {
        let table = &mut *self.table.lock();
        let after = table
            .last_polled
            .as_deref()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let round_robin = table
            .slots
            .range((after, Bound::Unbounded))
            .chain(&table.slots);
        let batch = round_robin.take(table.slots.len()).find_map(|(_, slot)| {
            let queue = slot.owned()?;
            // Begun first, so that a drain that starts now waits for these messages.
            let job = Job::begin(&queue.jobs);
            let messages = queue.take(max);
            (!messages.is_empty()).then_some(Batch {
                queue,
                messages,
                job,
            })
        })?;
        table.last_polled = Some(batch.queue.queue.clone());
        Some(batch)
    }

    /// The slot of an assigned queue. Fails for a revoked queue, even if its slot is still draining.
    fn slot(&self, queue: &MessageQueue) -> Result<Arc<QueueSlot>> {
        let table = self.table.lock();
        let slot = table
            .slots
            .get(queue)
            .filter(|_| table.is_assigned(queue))
            .cloned();
        slot.ok_or_else(|| {
            Error::invalid(
                "queue",
                format!("{queue} is not assigned to this consumer (any more)"),
            )
        })
    }

    pub(in crate::consumer) fn check_assigned(&self, queue: &MessageQueue) -> Result<()> {
        self.slot(queue).map(drop)
    }

    pub(in crate::consumer) fn set_paused(
        &self,
        queue: &MessageQueue,
        is_paused: bool,
    ) -> Result<()> {
        self.slot(queue)?.paused.send_replace(is_paused);
        Ok(())
    }

    /// Returns when the seek has taken effect. Waits for a queue that is assigned but not acquired yet.
    pub(in crate::consumer) async fn seek(&self, queue: &MessageQueue, offset: i64) -> Result<()> {
        let max_wait = self
            .membership()
            .settings
            .drain()
            .saturating_add(OFFSET_TIMEOUT);
        loop {
            let mut queue_watch = self.slot(queue)?.owned.subscribe();
            let current = queue_watch.borrow_and_update().clone();
            if current.is_some_and(|current| current.request_seek(offset)) {
                // The queue's task completes the seek by publishing a new `AssignedQueue`.
                _ = queue_watch.changed().await;
                return Ok(());
            }
            if timeout(max_wait, queue_watch.changed()).await.is_err() {
                return Err(Error::Timeout {
                    what: format!("the consumer did not get {queue}"),
                    after: max_wait,
                });
            }
        }
    }

    /// Seeks as a broker's notice says, unless the queue has been replaced since `chosen_ms`. The offset would then pass
    /// over messages that nobody has meant to skip.
    pub(in crate::consumer) async fn follow_seek(
        &self,
        queue: &MessageQueue,
        offset: i64,
        chosen_ms: Option<i64>,
    ) -> Result<()> {
        let Membership { core, group, .. } = self.membership();
        if let Some(chosen_ms) = chosen_ms {
            let master = core.master_or_slave(queue).await?;
            let chosen = Continuity::since(offset, chosen_ms);
            if chosen.check(core, group, queue, &master).await?.is_some() {
                tracing::warn!(%queue, group, "the notice of a seek is older than the queue, and is ignored");
                return Ok(());
            }
        }
        self.seek(queue, offset).await
    }

    /// Commits all offsets and waits until they are stored. Also fails if, since the last call, a queue was given up
    /// before all its progress was committed.
    pub(in crate::consumer) async fn commit(&self) -> Result<()> {
        let queues = self.owned();
        let commits = queues
            .iter()
            .map(|queue| commit(&self.runner.store, queue, CommitKind::Confirmed));
        let mut results = join_all(commits).await;
        self.membership().health.check_commits()?;
        // Return the first error. If another commit may have reached a broker, `track` wraps the error to say so.
        // Commits that had nothing to send are left out, because they reached no broker.
        results.retain(|result| !matches!(result, Ok(SideEffects::None)));
        let mut effects = SideEffects::from_results(&results);
        results
            .into_iter()
            .try_for_each(|result| effects.track(result).map(drop))
    }

    pub(in crate::consumer) async fn committed(&self, queue: &MessageQueue) -> Result<Option<i64>> {
        self.runner.store.read(queue).await
    }

    /// The total lag, or `None` unless it is known for every assigned queue.
    pub(in crate::consumer) async fn lag(&self) -> Option<u64> {
        let core = &self.membership().core;
        let queues = self.active();
        let assigned_count: usize = self.table.lock().assigned.values().map(BTreeSet::len).sum();
        if queues.len() < assigned_count {
            return None;
        }
        // Ask the brokers: a stuck consumer does not pull, so the end offset from its last pull would hide its lag.
        let lags = queues.iter().map(|queue| async {
            let end = core
                .max_offset(
                    OffsetSource::Master,
                    &queue.queue,
                    core.settings.request_timeout,
                )
                .await
                .ok()?;
            Some((end - queue.committable()).max(0) as u64)
        });
        join_all(lags).await.into_iter().sum()
    }

    pub(in crate::consumer) async fn wait_until_drained(&self) {
        self.runner.stages.draining.wait().await;
        match &self.runner.store {
            // Wait only briefly for the final commits. A queue whose commit takes longer is still locked, so no other
            // member can start from its old offset.
            OffsetStore::Broker { .. } => {
                _ = timeout(SLOW_BROKER_TIMEOUT, self.wait_until_handed_over()).await
            }
            OffsetStore::File(file) => {
                self.wait_until_handed_over().await;
                file.close();
            }
        }
    }

    pub(in crate::consumer) async fn wait_until_handed_over(&self) {
        self.runner.stages.handing_over.wait().await;
    }

    async fn announce_changes(self: Arc<Self>) {
        let mut announced: BTreeMap<String, Vec<MessageQueue>> = BTreeMap::new();
        loop {
            self.runner.changed.notified().await;
            // Wait for the queues still being acquired, so that one rebalance causes one announcement.
            _ = timeout(SLOW_BROKER_TIMEOUT, self.runner.stages.acquiring.wait()).await;
            // Begin with an empty list for each known topic, so that the loss of a topic's last queue is announced.
            let mut current =
                BTreeMap::from_iter(announced.keys().map(|topic| (topic.clone(), Vec::new())));
            for active in self.active() {
                current
                    .entry(active.queue.topic.clone())
                    .or_default()
                    .push((*active.queue).clone());
            }
            for (topic, queues) in &current {
                if announced.get(topic) != Some(queues) {
                    self.announce(topic, queues);
                }
            }
            announced = current;
        }
    }

    /// Tells the application about the topic's new queues, and the brokers through a heartbeat with a new subscription
    /// version.
    fn announce(&self, topic: &str, queues: &[MessageQueue]) {
        let Membership {
            core,
            group,
            settings,
            health,
            ..
        } = self.membership();
        if let Some(subscription) = self.membership().subscription(topic) {
            subscription.bump_version();
            core.request_heartbeat();
        }
        tracing::info!(group, %topic, queues = queues.len(), "assigned queues changed");
        let topic = core.strip_namespace(topic).into_owned();
        if let Some(callback) = &settings.on_assignment {
            _ = catch_panic("on_assignment", || callback(&topic, queues));
        }
        health.emit(ConsumerEvent::Assigned {
            topic,
            queues: queues.to_vec(),
        });
    }
}
