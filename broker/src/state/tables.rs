//! All that the journal builds: what each change does to the tables, and which changes make them again.

use std::sync::Arc;

use minimq_protocol::body::ConsumerOffsetWrapper;

use crate::selector::registered::RegisteredFilters;

use super::account_quotas::AccountQuotas;
use super::archived::Archived;
use super::catalog_copy::CatalogCopy;
use super::change::Change;
use super::delay::DelayQueue;
use super::deployed::Deployed;
use super::dropped_topics::DroppedTopics;
use super::ended::Ended;
use super::expiry_terms::ExpiryTerms;
use super::finished_timers::FinishedTimers;
use super::floors::Floors;
use super::groups::GroupTable;
use super::in_flight::Received;
use super::in_flight_queue::Queue;
use super::late_starts::LateStarts;
use super::locks::{QueueLock, QueueLocks};
use super::offsets::{OffsetTable, Queues};
use super::topics::TopicTable;

/// The tables. Services read them, and change them through the journal.
#[derive(Debug)]
pub(crate) struct Tables {
    pub(crate) catalog: Arc<CatalogCopy>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) floors: Arc<Floors>,
    pub(crate) expiry: Arc<ExpiryTerms>,
    pub(crate) archived: Arc<Archived>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) account_quotas: AccountQuotas,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) late_starts: LateStarts,
    pub(crate) dropped_topics: DroppedTopics,
    pub(crate) locks: Arc<QueueLocks>,
    pub(crate) delay: Arc<DelayQueue>,
    pub(crate) ended: Ended,
    pub(crate) timers: FinishedTimers,
    pub(crate) deployed: Arc<Deployed>,
    pub(crate) received: Received,
    /// Each broker also registers and forgets filters by itself, since it computes its own bits. So a snapshot only adds some.
    pub(crate) filters: Arc<RegisteredFilters>,
}

impl Tables {
    pub(crate) fn empty(filters: Arc<RegisteredFilters>) -> Self {
        Self {
            catalog: Arc::default(),
            topics: Arc::default(),
            floors: Arc::default(),
            expiry: Arc::default(),
            archived: Arc::default(),
            groups: Arc::default(),
            account_quotas: AccountQuotas::default(),
            offsets: Arc::default(),
            late_starts: LateStarts::default(),
            dropped_topics: DroppedTopics::default(),
            locks: Arc::default(),
            delay: Arc::default(),
            ended: Ended::default(),
            timers: FinishedTimers::default(),
            deployed: Arc::default(),
            received: Received::default(),
            filters,
        }
    }

    pub(crate) fn apply(&self, change: Change) {
        match change {
            Change::Topic(version, topic) => self.topics.set(version, topic),
            Change::TopicDeleted(version, topic) => {
                self.topics.remove(version, &topic);
                // A new topic starts at offset 0. Offsets of the old one would be beyond its end.
                self.offsets.remove_topic(&topic);
                self.late_starts.remove_topic(&topic);
                self.dropped_topics.remove_topic(&topic);
                self.floors.topic_deleted(&topic);
                self.archived.delete_topic(&topic);
                self.received.forget(None, Some(&topic));
                self.received.forget_modes(None, Some(&topic));
            }
            Change::Floor(topic, floor) => self.floors.apply(topic, floor),
            Change::Expiry(edit) => self.expiry.apply(edit),
            Change::FloorLowered(topic, floor) => self.floors.lower(topic, floor),
            Change::Archive { topic, edit } => self.archived.apply(&topic, edit),
            Change::ArchiveOwner(owner) => self.archived.set_owner(owner),
            Change::TopicsVersion(version) => self.topics.set_version(version),
            Change::Group(version, group) => self.groups.set(version, group),
            Change::GroupDeleted(version, group) => {
                self.groups.remove(version, &group);
                self.received.forget_modes(Some(&group), None);
            }
            Change::AccountQuota {
                account,
                attributes,
            } => self.account_quotas.set(account, attributes),
            Change::Offsets {
                group,
                topic,
                queues,
            } => self.offsets.set(&group, &topic, &queues),
            Change::OffsetsDeleted { group, topic } => {
                self.offsets.remove(&group, topic.as_deref());
                self.late_starts.remove(&group, topic.as_deref());
                self.dropped_topics.remove(&group, topic.as_deref());
                self.received.forget(Some(&group), topic.as_deref());
            }
            Change::LateStart(start) => self.late_starts.set(start),
            Change::DroppedTopic(dropped) => self.dropped_topics.set(dropped),
            Change::Lock {
                group,
                queue,
                holder,
                at_ms,
            } => self.locks.set(group, queue, holder, at_ms),
            Change::Filter {
                group,
                subscription,
            } => self.filters.adopt(&group, &subscription),
            Change::Delivered { level, next } => self.delay.raise(level, next),
            Change::Ended(range) => self.ended.insert(range),
            Change::TimersDone { blocks, bits } => self.timers.insert(blocks, bits),
            Change::ModulePart { at, bytes } => self.deployed.add_part(at, &bytes),
            Change::FilterDeployed(version) => self.deployed.deploy(version),
            Change::FilterDeleted(name, version) => self.deployed.delete(name, version),
            Change::FilterAttached(attachment) => self.deployed.attach(*attachment),
            Change::FilterDetached { group, topic } => self.deployed.detach(&group, &topic),
            Change::Received {
                group,
                topic,
                steps,
            } => self.received.apply(&self.offsets, (group, topic), steps),
            Change::Mode {
                group,
                topic,
                share,
            } => self.received.set_mode(group, topic, share),
            Change::ModeRemoved { group, topic } => {
                self.received.forget_modes(Some(&group), Some(&topic))
            }
            Change::Catalog(edit) => self.catalog.apply(edit),
            Change::Optional { .. } => {}
            // These concern the log, not the tables.
            Change::CopiesFollow
            | Change::CopiesNoted
            | Change::MessagesDeleted { .. }
            | Change::QueueEnds { .. } => {}
        }
    }

    /// The changes that turn empty tables into these, item by item. A change has at most `most_queues` offsets, or `part` bytes of a
    /// module.
    ///
    /// The tables may change between two items, so an item is read only when it is asked for. Only SQL filters and progress are read
    /// at once, since their changes may be applied in any order.
    pub(crate) fn snapshot(
        &self,
        most_queues: usize,
        part: usize,
    ) -> impl Iterator<Item = Vec<Change>> {
        let topics = self.topics.snapshot().1.into_iter().filter_map(|topic| {
            Some(vec![Change::Topic(
                self.topics.version(),
                self.topics.entry(&topic.topic_name)?,
            )])
        });
        let floors = self.floors.topics().into_iter().filter_map(move |topic| {
            Some(Change::raising(
                &self.floors.get(&topic)?,
                &topic,
                most_queues,
            ))
        });
        let groups = self.groups.snapshot().1.into_iter().filter_map(|group| {
            Some(vec![Change::Group(
                self.groups.version(),
                self.groups.entry(&group.group_name)?,
            )])
        });
        let offsets = self.offsets.all().map(move |(group, topic, queues)| {
            offset_changes(&group, &topic, &queues, most_queues)
        });
        let locks = self.locks.groups().into_iter().map(|group| {
            let change = |(queue, lock): (_, QueueLock)| Change::Lock {
                group: group.clone(),
                queue,
                holder: Some(lock.client_id),
                at_ms: lock.refreshed_ms,
            };
            self.locks
                .of_group(&group)
                .into_iter()
                .map(change)
                .collect()
        });
        let filters = self.filters.subscriptions().into_iter();
        let filters = filters.map(|(group, subscription)| Change::Filter {
            group,
            subscription: subscription.into(),
        });
        // One item, because no other deployment may come between the parts of a module.
        let deployed = std::iter::once_with(move || self.deployed.changes(part).collect());
        topics
            .chain(floors)
            .chain(std::iter::once_with(|| self.expiry.changes()))
            .chain(self.archived.items(most_queues))
            .chain(groups)
            // These set offsets too. If a group has gone back to pulling, its own must come later.
            .chain(self.received.items(most_queues))
            .chain(offsets)
            .chain(self.late_starts.items())
            .chain(self.dropped_topics.items())
            .chain(locks)
            .chain(self.account_quotas.items())
            .chain(filters.map(|change| vec![change]))
            .chain(deployed)
            .chain(self.catalog.items())
            .chain(self.progress().map(|change| vec![change]))
    }

    /// The changes that name the progress of delayed messages, timers and transactions.
    pub(crate) fn progress(&self) -> impl Iterator<Item = Change> + use<> {
        let levels = self.delay.to_wrapper().offset_table.into_iter();
        let levels = levels.map(|(level, next)| Change::Delivered { level, next });
        levels
            .chain(self.ended.ranges().into_iter().map(Change::Ended))
            .chain(self.timers.changes())
    }

    /// Calls `look` with a queue if the group receives from it. It does not if somebody else has moved its offset since.
    pub(crate) fn received_queue<R>(
        &self,
        (group, topic): (&str, &str),
        queue_id: i32,
        look: impl FnOnce(&Queue) -> R,
    ) -> Option<R> {
        self.received.look(group, topic, |lane| {
            let is_current =
                |queue: &&Queue| self.offsets.get(group, topic, queue_id) == Some(queue.lowest());
            lane.queues.get(&queue_id).filter(is_current).map(look)
        })
    }

    /// Whether the group receives from a queue of the topic.
    pub(crate) fn receives(&self, group: &str, topic: &str) -> bool {
        let ids = self.received.look(group, topic, |lane| {
            lane.queues.keys().copied().collect::<Vec<_>>()
        });
        ids.into_iter()
            .any(|id| self.received_queue((group, topic), id, |_| ()).is_some())
    }

    /// Takes the content of other tables, one table at a time, so that readers never find one half built.
    pub(crate) fn replace(&self, other: &Self) {
        // First, so that no topic is served without its filters.
        self.deployed.swap(&other.deployed);
        self.floors.swap(&other.floors);
        self.expiry.swap(&other.expiry);
        self.archived.swap(&other.archived);
        self.topics.swap(&other.topics);
        self.groups.swap(&other.groups);
        self.account_quotas.swap(&other.account_quotas);
        self.offsets.swap(&other.offsets);
        self.received.swap(&other.received);
        self.late_starts.swap(&other.late_starts);
        self.dropped_topics.swap(&other.dropped_topics);
        self.locks.swap(&other.locks);
        self.delay.replace(other.delay.to_wrapper());
        self.ended.swap(&other.ended);
        self.timers.swap(&other.timers);
        // Last, because its version says that the other tables are current.
        self.catalog.swap(&other.catalog);
    }

    /// Takes the offsets of a file or of a master without a journal. That broker may have numbered half messages anew, so it is
    /// no longer known which transactions have ended. Their op messages still say it.
    pub(crate) fn replace_offsets(&self, table: ConsumerOffsetWrapper) {
        self.offsets.swap(&OffsetTable::of(table));
        self.ended.swap(&Ended::default());
    }
}

/// The changes that set these offsets, each with at most `most` of them.
pub(crate) fn offset_changes(
    group: &Arc<str>,
    topic: &str,
    queues: &Queues,
    most: usize,
) -> Vec<Change> {
    let queues: Vec<(i32, i64)> = queues.iter().map(|(id, offset)| (*id, *offset)).collect();
    let change = |queues: &[(i32, i64)]| Change::Offsets {
        group: group.clone(),
        topic: topic.to_owned(),
        queues: queues.to_vec(),
    };
    queues.chunks(most).map(change).collect()
}
