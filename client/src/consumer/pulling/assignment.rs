//! The queues of this consumer. Each has a task of its own, so a broker that hangs delays only its own queues.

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
use super::locks::Locks;
use super::offset_store::{CommitKind, OffsetStore, TIMEOUT};
use super::owner::{Owner, Stages};
use super::queue::AssignedQueue;
use super::slot::Slot;
use super::start::Starts;
use crate::Delivery;
use crate::consumer::handler::Handler;
use crate::consumer::membership::Membership;
use crate::consumer::status::ConsumerEvent;
use crate::effects::Effects;
use crate::error::{Error, Result};
use crate::panics::contain;
use crate::queue_offsets::Source;

/// How long the queues of a slow broker may delay a step that concerns all queues.
const SLOW_BROKER: Duration = Duration::from_secs(1);

pub(in crate::consumer) struct Assignment {
    owner: Owner,
    /// The application chooses the queues, instead of sharing them with the group.
    pub(in crate::consumer) is_fixed: bool,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// By topic.
    wanted: BTreeMap<String, BTreeSet<MessageQueue>>,
    /// Also has the revoked slots whose tasks still run. Their queues are taken again only after that.
    slots: BTreeMap<MessageQueue, Arc<Slot>>,
    /// See [`Assignment::disown_others`].
    disowned: BTreeSet<String>,
    /// The queues take turns in polls.
    last_polled: Option<Arc<MessageQueue>>,
}

impl Table {
    fn wants(&self, queue: &MessageQueue) -> bool {
        self.wanted
            .get(&queue.topic)
            .is_some_and(|queues| queues.contains(queue))
    }
}

/// Messages of one queue that the application has got.
pub(in crate::consumer) struct Batch {
    pub(in crate::consumer) queue: Arc<AssignedQueue>,
    pub(in crate::consumer) messages: Vec<Delivery>,
}

impl Assignment {
    pub(in crate::consumer) async fn open(
        membership: Arc<Membership>,
        handler: Option<Arc<Handler>>,
        is_fixed: bool,
    ) -> Result<Arc<Self>> {
        let store = OffsetStore::open(&membership).await?;
        let shares_queues = !is_fixed && !membership.settings.broadcast;
        let owner = Owner {
            starts: Starts::new(membership.clone(), store.clone()),
            locks: shares_queues.then(|| Locks::new(membership.clone())),
            fetching: Arc::default(),
            started: CancellationToken::new(),
            changed: Notify::new(),
            stages: Stages::new(),
            membership,
            handler,
            store,
        };
        Ok(Arc::new(Self {
            owner,
            is_fixed,
            table: Mutex::default(),
        }))
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.owner.membership
    }

    /// All that is sent to the topic after this call is delivered.
    pub(in crate::consumer) async fn note_start(&self, topic: &str) {
        self.owner.starts.survey(topic).await;
    }

    /// To be called after the heartbeat. A broker that does not know the group yet would take each queue after the first for one that
    /// was added, and propose its beginning.
    pub(in crate::consumer) async fn store_start(&self, topic: &str) {
        if !self.is_fixed {
            self.owner.starts.store_ends(topic).await;
        }
    }

    /// While the token lives, more queues are expected.
    pub(super) fn expect_queues(&self) -> TaskTrackerToken {
        self.owner.stages.taking.token()
    }

    /// Waits for the first queues, so that their start is stored even if the consumer stops at once. Then pulling begins.
    pub(in crate::consumer) async fn start(self: &Arc<Self>) {
        _ = timeout(SLOW_BROKER, self.owner.stages.taking.wait()).await;
        self.membership().spawn(self.clone().announce_changes());
        self.owner.started.cancel();
    }

    /// Replaces the queues of one topic.
    pub(super) fn set_topic(self: &Arc<Self>, topic: &str, queues: BTreeSet<MessageQueue>) {
        let mut table = self.table.lock();
        let before = table.wanted.remove(topic).unwrap_or_default();
        for queue in before.difference(&queues) {
            if let Some(slot) = table.slots.get(queue) {
                slot.revoked.cancel();
                self.owner.changed.notify_one();
            }
        }
        for queue in queues.difference(&before) {
            if !table.slots.contains_key(queue) {
                self.add_slot(&mut table, Slot::new(self.membership(), queue.clone()));
            }
        }
        if !queues.is_empty() {
            table.wanted.insert(topic.to_owned(), queues);
        }
    }

    /// Unlocks those queues of a topic that this member does not want, once for each topic.
    pub(super) fn disown_others(&self, topic: &str) {
        let core = &self.membership().core;
        // Only a client with an instance name has the id of an earlier run.
        let (Some(locks), Some(_), Some(route)) = (
            &self.owner.locks,
            &core.settings.instance,
            core.routes.get(topic),
        ) else {
            return;
        };
        let mut table = self.table.lock();
        if table.disowned.insert(topic.to_owned()) {
            route
                .readable
                .iter()
                .filter(|queue| !table.wants(queue))
                .for_each(|queue| locks.disown(queue));
        }
    }

    /// Replaces all queues.
    pub(in crate::consumer) fn set(self: &Arc<Self>, queues: Vec<MessageQueue>) {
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

    fn add_slot(self: &Arc<Self>, table: &mut Table, slot: Arc<Slot>) {
        // Counted before the check, so that a stop either prevents the task or waits for it.
        let progress = self.owner.stages.begin();
        if slot.revoked.is_cancelled() {
            return;
        }
        table.slots.insert((*slot.queue).clone(), slot.clone());
        self.owner
            .fetching
            .queue_count
            .fetch_add(1, Ordering::Relaxed);
        let this = self.clone();
        self.membership().core.runtime.spawn(async move {
            this.owner.own(&slot, progress).await;
            this.owner
                .fetching
                .queue_count
                .fetch_sub(1, Ordering::Relaxed);
            let mut table = this.table.lock();
            table.slots.remove(&*slot.queue);
            if table.wants(&slot.queue) {
                let next = Slot::new(this.membership(), (*slot.queue).clone());
                next.paused.send_replace(*slot.paused.borrow());
                this.add_slot(&mut table, next);
                // If the lock was lost, the group's members have probably changed.
                this.membership().changed.notify_one();
            }
        });
    }

    pub(in crate::consumer) fn topics(&self) -> Vec<String> {
        self.table.lock().wanted.keys().cloned().collect()
    }

    /// The queues that are being pulled.
    pub(in crate::consumer) fn active(&self) -> Vec<Arc<AssignedQueue>> {
        let table = self.table.lock();
        table
            .slots
            .values()
            .filter(|slot| !slot.revoked.is_cancelled())
            .filter_map(|slot| slot.owned())
            .collect()
    }

    /// Also those that are draining.
    fn owned(&self) -> Vec<Arc<AssignedQueue>> {
        self.table
            .lock()
            .slots
            .values()
            .filter_map(|slot| slot.owned())
            .collect()
    }

    pub(in crate::consumer) fn unfinished(&self) -> usize {
        self.owned()
            .iter()
            .map(|queue| queue.read(|messages| messages.len()))
            .sum()
    }

    /// Notified when [`Self::take`] may find messages.
    pub(super) fn arrived(&self) -> &Notify {
        &self.owner.fetching.arrived
    }

    /// Takes messages from the next queue that has some.
    pub(super) fn take(&self, max: usize) -> Option<Batch> {
        let table = &mut *self.table.lock();
        let after = table
            .last_polled
            .as_deref()
            .map_or(Bound::Unbounded, Bound::Excluded);
        let in_turn = table
            .slots
            .range((after, Bound::Unbounded))
            .chain(&table.slots);
        let batch = in_turn.take(table.slots.len()).find_map(|(_, slot)| {
            let queue = slot.owned()?;
            let messages = queue.take(max);
            (!messages.is_empty()).then_some(Batch { queue, messages })
        })?;
        table.last_polled = Some(batch.queue.queue.clone());
        Some(batch)
    }

    fn slot(&self, queue: &MessageQueue) -> Result<Arc<Slot>> {
        let table = self.table.lock();
        let slot = table
            .slots
            .get(queue)
            .filter(|_| table.wants(queue))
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

    pub(in crate::consumer) fn pause(&self, queue: &MessageQueue, is_paused: bool) -> Result<()> {
        self.slot(queue)?.paused.send_replace(is_paused);
        Ok(())
    }

    /// Returns when the queue continues at this offset. It waits for a queue that is assigned, but not taken yet.
    pub(in crate::consumer) async fn seek(&self, queue: &MessageQueue, offset: i64) -> Result<()> {
        let max_wait = self.membership().settings.drain().saturating_add(TIMEOUT);
        loop {
            let mut owned = self.slot(queue)?.owned.subscribe();
            let current = owned.borrow_and_update().clone();
            if current.is_some_and(|current| current.move_to(offset)) {
                _ = owned.changed().await;
                return Ok(());
            }
            if timeout(max_wait, owned.changed()).await.is_err() {
                return Err(Error::Timeout {
                    what: format!("the consumer did not get {queue}"),
                    after: max_wait,
                });
            }
        }
    }

    /// Waits until all offsets are stored. Also fails if a handover has lost one since the last call.
    pub(in crate::consumer) async fn commit(&self) -> Result<()> {
        let queues = self.owned();
        let commits = queues
            .iter()
            .map(|queue| commit(&self.owner.store, queue, CommitKind::Confirmed));
        let mut results = join_all(commits).await;
        self.membership().health.check_commits()?;
        results.retain(|result| !matches!(result, Ok(Effects::None)));
        let mut effects = Effects::of(&results);
        results
            .into_iter()
            .try_for_each(|result| effects.check(result).map(drop))
    }

    pub(in crate::consumer) async fn committed(&self, queue: &MessageQueue) -> Result<Option<i64>> {
        self.owner.store.read(queue).await
    }

    /// `None` unless it is known for every queue that this consumer is meant to have.
    pub(in crate::consumer) async fn lag(&self) -> Option<u64> {
        let core = &self.membership().core;
        let queues = self.active();
        if queues.len() < self.table.lock().wanted.values().map(BTreeSet::len).sum() {
            return None;
        }
        // The end that the last pull named is old exactly when the consumer is stuck.
        let lags = queues.iter().map(|queue| async {
            let end = core
                .max_offset(Source::Master, &queue.queue, core.settings.request_timeout)
                .await
                .ok()?;
            Some((end - queue.committable()).max(0) as u64)
        });
        join_all(lags).await.into_iter().sum()
    }

    /// During a stop: returns when the other members may ask for the queues.
    pub(in crate::consumer) async fn drained(&self) {
        self.owner.stages.draining.wait().await;
        match &self.owner.store {
            // The locks protect the queues whose commits take longer.
            OffsetStore::Broker { .. } => _ = timeout(SLOW_BROKER, self.handed_over()).await,
            OffsetStore::File(file) => {
                self.handed_over().await;
                file.close();
            }
        }
    }

    pub(in crate::consumer) async fn handed_over(&self) {
        self.owner.stages.handing_over.wait().await;
    }

    async fn announce_changes(self: Arc<Self>) {
        let mut announced: BTreeMap<String, Vec<MessageQueue>> = BTreeMap::new();
        loop {
            self.owner.changed.notified().await;
            // Queues that are taken together are announced together.
            _ = timeout(SLOW_BROKER, self.owner.stages.taking.wait()).await;
            let mut present =
                BTreeMap::from_iter(announced.keys().map(|topic| (topic.clone(), Vec::new())));
            for active in self.active() {
                present
                    .entry(active.queue.topic.clone())
                    .or_default()
                    .push((*active.queue).clone());
            }
            for (topic, queues) in &present {
                if announced.get(topic) != Some(queues) {
                    self.announce(topic, queues);
                }
            }
            announced = present;
        }
    }

    fn announce(&self, topic: &str, queues: &[MessageQueue]) {
        let Membership {
            core,
            group,
            settings,
            health,
            ..
        } = self.membership();
        if let Some(subscription) = self.membership().subscription(topic) {
            subscription.bump();
            core.want_heartbeat();
        }
        tracing::info!(group, %topic, queues = queues.len(), "assigned queues changed");
        let topic = core.strip_namespace(topic).into_owned();
        if let Some(callback) = &settings.on_assignment {
            _ = contain("on_assignment", || callback(&topic, queues));
        }
        health.emit(ConsumerEvent::Assigned {
            topic,
            queues: queues.to_vec(),
        });
    }
}
