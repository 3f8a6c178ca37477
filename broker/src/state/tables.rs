//! All tables of a broker: applies each change to the tables that it concerns, and turns the tables back into changes
//! for a snapshot.

use std::sync::Arc;

use minimq_journal::{Change, PendingQueues};
use minimq_protocol::body::ConsumerOffsetWrapper;

use crate::selector::registered::RegisteredFilters;

use super::account_quotas::AccountQuotas;
use super::archived::ArchiveTable;
use super::catalog_copy::CatalogCopy;
use super::delay::DelayQueue;
use super::deployed::DeployedFilterTable;
use super::dropped_topics::DroppedTopics;
use super::ended::EndedTransactions;
use super::expiry_terms::ExpiryTable;
use super::finished_timers::FinishedTimers;
use super::forks::Forks;
use super::groups::GroupTable;
use super::in_flight::InFlightTable;
use super::in_flight_queue::InFlightQueue;
use super::late_starts::LateStarts;
use super::locks::{QueueLock, QueueLocks};
use super::low_watermarks::LowWatermarks;
use super::offsets::{OffsetTable, QueueOffsets};
use super::pending_queues::{PendingQueueTable, pending_queue_changes};
use super::skips::Skips;
use super::topics::TopicTable;

/// Above this many pairs of a group and a topic, the former readers of topics that have not returned are forgotten.
const MAX_FORMER_READERS: usize = 10_000;

/// Services read these tables, and change them through the journal.
#[derive(Debug)]
pub(crate) struct Tables {
    pub(crate) catalog: Arc<CatalogCopy>,
    pub(crate) topics: Arc<TopicTable>,
    pub(crate) low_watermarks: Arc<LowWatermarks>,
    pub(crate) expiry: Arc<ExpiryTable>,
    pub(crate) archived: Arc<ArchiveTable>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) account_quotas: AccountQuotas,
    pub(crate) offsets: Arc<OffsetTable>,
    pub(crate) late_starts: LateStarts,
    pub(crate) dropped_topics: DroppedTopics,
    /// The target of a pending seek is the group's stored offset.
    pub(crate) seeks: PendingQueueTable,
    /// The queues in which a group had an offset when their topic was deleted, and which it has not read since.
    pub(crate) former_readers: PendingQueueTable,
    pub(crate) skips: Skips,
    pub(crate) forks: Forks,
    pub(crate) locks: Arc<QueueLocks>,
    pub(crate) delay: Arc<DelayQueue>,
    pub(crate) ended_transactions: EndedTransactions,
    pub(crate) timers: FinishedTimers,
    pub(crate) deployed: Arc<DeployedFilterTable>,
    pub(crate) in_flight: InFlightTable,
    /// The consumers' SQL filters. Each broker computes its own stored bits, so it also registers and removes these
    /// filters outside the journal. Loading a snapshot only adds to this table.
    pub(crate) filters: Arc<RegisteredFilters>,
}

impl Tables {
    pub(crate) fn empty(filters: Arc<RegisteredFilters>) -> Self {
        Self {
            catalog: Arc::default(),
            topics: Arc::default(),
            low_watermarks: Arc::default(),
            expiry: Arc::default(),
            archived: Arc::default(),
            groups: Arc::default(),
            account_quotas: AccountQuotas::default(),
            offsets: Arc::default(),
            late_starts: LateStarts::default(),
            dropped_topics: DroppedTopics::default(),
            seeks: PendingQueueTable::default(),
            former_readers: PendingQueueTable::default(),
            skips: Skips::default(),
            forks: Forks::default(),
            locks: Arc::default(),
            delay: Arc::default(),
            ended_transactions: EndedTransactions::default(),
            timers: FinishedTimers::default(),
            deployed: Arc::default(),
            in_flight: InFlightTable::default(),
            filters,
        }
    }

    pub(crate) fn apply(&self, change: Change) {
        match change {
            Change::Topic(version, topic) => self.topics.set(version, topic),
            Change::TopicDeleted(version, topic) => {
                // Before the removal, so that this topic's former readers stay.
                self.limit_former_readers();
                self.topics.remove(version, &topic);
                // A new topic of this name starts at offset 0, so the old topic's offsets would lie beyond its end.
                self.offsets.remove_topic(&topic);
                self.late_starts.remove_topic(&topic);
                self.dropped_topics.remove_topic(&topic);
                self.seeks.remove_topic(&topic);
                self.skips.remove_topic(&topic);
                self.low_watermarks.topic_deleted(&topic);
                self.archived.delete_topic(&topic);
                self.in_flight.forget(None, Some(&topic));
                self.in_flight.forget_modes(None, Some(&topic));
            }
            Change::LowWatermarkRaised(topic, watermark) => {
                self.low_watermarks.apply(topic, watermark)
            }
            Change::Expiry(edit) => self.expiry.apply(edit),
            Change::LowWatermarkLowered(topic, watermark) => {
                self.low_watermarks.lower(topic, watermark)
            }
            Change::Archive { topic, edit } => self.archived.apply(&topic, edit),
            Change::ArchiveOwner(owner) => self.archived.set_owner(owner),
            Change::TopicsVersion(version) => self.topics.set_version(version),
            Change::Group(version, group) => self.groups.set(version, group),
            Change::GroupDeleted(version, group) => {
                self.groups.remove(version, &group);
                self.in_flight.forget_modes(Some(&group), None);
            }
            Change::AccountQuota {
                account,
                attributes,
            } => self.account_quotas.set(account, attributes),
            Change::Offsets {
                group,
                topic,
                queues,
            } => self.offsets.set_persisted(&group, &topic, &queues),
            Change::OffsetsDeleted { group, topic } => {
                self.offsets.remove(&group, topic.as_deref());
                self.late_starts.remove(&group, topic.as_deref());
                self.dropped_topics.remove(&group, topic.as_deref());
                self.seeks.remove(&group, topic.as_deref());
                self.former_readers.remove(&group, topic.as_deref());
                self.skips.remove(&group, topic.as_deref());
                self.in_flight.forget(Some(&group), topic.as_deref());
            }
            Change::LateStart(start) => self.late_starts.set(start),
            Change::DroppedTopic(dropped) => self.dropped_topics.set(dropped),
            Change::Seek(seek) => self.seeks.apply(seek),
            Change::FormerReader(reader) => self.former_readers.apply(reader),
            Change::Jumps(jumps) => self.skips.apply(jumps),
            Change::Fork(fork) => self.forks.add(fork),
            Change::Lock {
                group,
                queue,
                holder,
                at_ms,
            } => self.locks.set(group, queue, holder, at_ms),
            Change::Filter {
                group,
                subscription,
            } => self.filters.register_from_journal(&group, &subscription),
            Change::Delivered { level, next } => self.delay.raise(level, next),
            Change::TransactionsEnded(range) => self.ended_transactions.insert(range),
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
            } => self.in_flight.apply(&self.offsets, (group, topic), steps),
            Change::Mode {
                group,
                topic,
                share,
            } => self.in_flight.set_mode(group, topic, share),
            Change::ModeRemoved { group, topic } => {
                self.in_flight.forget_modes(Some(&group), Some(&topic))
            }
            Change::Catalog(edit) => self.catalog.apply(edit),
            // A change from a later release, marked as safe to ignore.
            Change::Optional { .. } => {}
            // These concern the log, not the tables.
            Change::CopiesFollow
            | Change::CopiesRecorded
            | Change::MessagesDeleted { .. }
            | Change::QueueEnds { .. } => {}
        }
    }

    /// The changes that must precede a topic's deletion in the journal. `apply` cannot derive them from the offsets,
    /// because replicas lack the buffered ones.
    pub(crate) fn former_reader_changes(&self, topic: &str) -> Vec<Change> {
        let changes_for = |group: String| {
            let queues = PendingQueues {
                queue_ids: self.offsets.queues(&group, topic).into_keys().collect(),
                group,
                topic: topic.to_owned(),
                is_pending: true,
            };
            pending_queue_changes(Change::FormerReader, &queues)
        };
        let groups = self.offsets.groups_of(topic);
        groups.into_iter().flat_map(changes_for).collect()
    }

    fn limit_former_readers(&self) {
        if self.former_readers.len() > MAX_FORMER_READERS {
            let (_version, topics) = self.topics.entries();
            self.former_readers
                .retain_topics(|topic| topics.contains_key(topic));
        }
    }

    /// The changes that rebuild these tables. Each item of the iterator is a list of changes that must be written
    /// together. A change has at most `max_queues` offsets, or `max_part_len` bytes of a filter module.
    ///
    /// Other changes may be written to the journal between two items, and a stale item would undo them. So each item is
    /// read from its table only when the iterator reaches it. Only the SQL filters and the progress of waiting messages
    /// are read up front, since their changes give the same result in any order.
    pub(crate) fn snapshot(
        &self,
        max_queues: usize,
        max_part_len: usize,
    ) -> impl Iterator<Item = Vec<Change>> {
        let (_, listed_topics) = self.topics.snapshot();
        let topics = listed_topics.into_iter().filter_map(|topic| {
            Some(vec![Change::Topic(
                self.topics.version(),
                self.topics.get(&topic.topic_name)?,
            )])
        });
        let low_watermarks = self
            .low_watermarks
            .topics()
            .into_iter()
            .filter_map(move |topic| {
                Some(Change::raise_low_watermark(
                    &self.low_watermarks.get(&topic)?,
                    &topic,
                    max_queues,
                ))
            });
        let (_, listed_groups) = self.groups.snapshot();
        let groups = listed_groups.into_iter().filter_map(|group| {
            Some(vec![Change::Group(
                self.groups.version(),
                self.groups.get(&group.group_name)?,
            )])
        });
        let offsets = self
            .offsets
            .all()
            .map(move |(group, topic, queues)| offset_changes(&group, &topic, &queues, max_queues));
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
        let deployed = std::iter::once_with(move || self.deployed.changes(max_part_len).collect());
        topics
            .chain(low_watermarks)
            .chain(std::iter::once_with(|| self.expiry.changes()))
            .chain(self.archived.snapshot_items(max_queues))
            .chain(groups)
            // Applying in-flight state also sets the group's consumer offsets. If the group has since gone back to
            // pulling, these offsets are stale, so the offset table comes afterwards and overwrites them.
            .chain(self.in_flight.snapshot_items(max_queues))
            .chain(offsets)
            .chain(self.late_starts.snapshot_items())
            .chain(self.dropped_topics.snapshot_items())
            .chain(self.seeks.snapshot_items(Change::Seek))
            .chain(self.former_readers.snapshot_items(Change::FormerReader))
            .chain(self.skips.snapshot_items())
            .chain(
                self.forks
                    .all()
                    .into_iter()
                    .map(|fork| vec![Change::Fork(fork)]),
            )
            .chain(locks)
            .chain(self.account_quotas.snapshot_items())
            .chain(filters.map(|change| vec![change]))
            .chain(deployed)
            .chain(self.catalog.snapshot_items())
            .chain(self.progress().map(|change| vec![change]))
    }

    /// The changes that record the progress of delayed messages, timers and transactions.
    pub(crate) fn progress(&self) -> impl Iterator<Item = Change> + use<> {
        let levels = self.delay.to_wrapper().offset_table.into_iter();
        let levels = levels.map(|(level, next)| Change::Delivered { level, next });
        levels
            .chain(
                self.ended_transactions
                    .ranges()
                    .into_iter()
                    .map(Change::TransactionsEnded),
            )
            .chain(self.timers.changes())
    }

    /// Calls `read` with a group's in-flight state in a queue. Returns `None` if there is none, or if it is stale
    /// because a pull consumer or a reset has moved the consumer offset away from the lowest unacknowledged offset.
    pub(crate) fn with_in_flight_queue<R>(
        &self,
        (group, topic): (&str, &str),
        queue_id: i32,
        read: impl FnOnce(&InFlightQueue) -> R,
    ) -> Option<R> {
        self.in_flight.with_topic(group, topic, |entry| {
            let is_current = |queue: &&InFlightQueue| {
                self.offsets.get(group, topic, queue_id) == Some(queue.consumer_offset())
            };
            entry.queues.get(&queue_id).filter(is_current).map(read)
        })
    }

    pub(crate) fn consumes_by_pop(&self, group: &str, topic: &str) -> bool {
        let ids = self.in_flight.with_topic(group, topic, |entry| {
            entry.queues.keys().copied().collect::<Vec<_>>()
        });
        ids.into_iter().any(|id| {
            self.with_in_flight_queue((group, topic), id, |_| ())
                .is_some()
        })
    }

    /// Takes the tables of `other`. Swaps each table as a whole, so that readers never find one half built.
    pub(crate) fn replace(&self, other: &Self) {
        // Swap the deployed filters first, so that no topic is served without them.
        self.deployed.swap(&other.deployed);
        self.low_watermarks.swap(&other.low_watermarks);
        self.expiry.swap(&other.expiry);
        self.archived.swap(&other.archived);
        self.topics.swap(&other.topics);
        self.groups.swap(&other.groups);
        self.account_quotas.swap(&other.account_quotas);
        self.offsets.replace_with(&other.offsets);
        self.in_flight.swap(&other.in_flight);
        self.late_starts.swap(&other.late_starts);
        self.dropped_topics.swap(&other.dropped_topics);
        self.seeks.swap(&other.seeks);
        self.former_readers.swap(&other.former_readers);
        self.skips.swap(&other.skips);
        self.forks.swap(&other.forks);
        self.locks.swap(&other.locks);
        self.delay.replace(other.delay.to_wrapper());
        self.ended_transactions.swap(&other.ended_transactions);
        self.timers.swap(&other.timers);
        // Swap the catalog last, because its version says that the other tables are current.
        self.catalog.swap(&other.catalog);
    }

    /// Replaces the consumer offsets with those from a file, or from a master that keeps no journal.
    ///
    /// Also clears `ended_transactions`, because it identifies half messages by queue offset, and those offsets may
    /// belong to other messages on the broker that wrote `table`. Nothing is lost, because each ended transaction also
    /// has an op message in the log.
    pub(crate) fn replace_offsets(&self, table: ConsumerOffsetWrapper) {
        self.offsets.replace_with(&OffsetTable::from_wrapper(table));
        self.ended_transactions.swap(&EndedTransactions::default());
    }
}

pub(crate) fn offset_changes(
    group: &Arc<str>,
    topic: &str,
    queues: &QueueOffsets,
    max_queues: usize,
) -> Vec<Change> {
    let queues: Vec<(i32, i64)> = queues.iter().map(|(id, offset)| (*id, *offset)).collect();
    let change = |queues: &[(i32, i64)]| Change::Offsets {
        group: group.clone(),
        topic: topic.to_owned(),
        queues: queues.to_vec(),
    };
    queues.chunks(max_queues).map(change).collect()
}

#[cfg(test)]
mod tests {
    use minimq_protocol::body::TopicConfig;

    use super::*;

    #[test]
    fn at_their_limit_only_the_former_readers_of_missing_topics_are_forgotten() {
        let tables = Tables::empty(Arc::new(RegisteredFilters::unsaved()));
        let version = tables.topics.version();
        let read_and_delete = |topic: &str| {
            tables.apply(Change::Topic(version, TopicConfig::new(topic).into()));
            tables.offsets.commit("G", topic, 0, 1);
            for change in tables.former_reader_changes(topic) {
                tables.apply(change);
            }
            tables.apply(Change::TopicDeleted(version, topic.to_owned()));
        };
        let is_kept = |topic| tables.former_readers.is_pending("G", topic, 0);
        for number in 0..MAX_FORMER_READERS {
            read_and_delete(&format!("T{number}"));
        }
        assert_eq!(["T0", "T1"].map(is_kept), [true, true]);

        tables.apply(Change::Topic(version, TopicConfig::new("T0").into()));
        read_and_delete("Last");
        assert_eq!(["T0", "T1", "Last"].map(is_kept), [true, false, true]);
    }
}
