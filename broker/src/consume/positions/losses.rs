//! Counts the messages that were deleted or became unreadable before a consumer group consumed them.
//!
//! There are two kinds of loss:
//!
//! * The start of a queue has moved past messages that the group had not consumed (`count_deleted`).
//! * A read has skipped a gap inside the queue, left by a damaged record or a loss in the archive (`count_skipped`).
//!
//! Until the group moves on, the periodic `count_all_deleted` and each repeated read see the same loss again. So for
//! each kind, `Loss` remembers the offset up to which a queue is already counted.
//!
//! The counts are kept only in memory. After a restart or a failover, a loss is counted again if the group's offset is
//! still below the start of the queue.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use minimq_protocol::header::LOST_MESSAGES;
use minimq_protocol::name;
use minimq_store::{GetResult, GetStatus};

use super::Positions;
use crate::base::Mutex;
use crate::selector::PullFilter;

#[derive(Clone, Copy, Hash)]
pub(crate) struct GroupQueue<'q> {
    pub(crate) group: &'q str,
    pub(crate) topic: &'q str,
    pub(crate) queue_id: i32,
}

impl<'q> GroupQueue<'q> {
    pub(crate) fn new(group: &'q str, topic: &'q str, queue_id: i32) -> Self {
        Self {
            group,
            topic,
            queue_id,
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Loss {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) messages: u64,
    pub(crate) last_ms: i64,
    /// By queue id: the deleted messages below this offset are already accounted for.
    deleted_to: HashMap<i32, i64>,
    /// By queue id: the gaps below this offset are already accounted for.
    skipped_to: HashMap<i32, i64>,
}

impl Loss {
    pub(crate) fn key(&self) -> String {
        format!("{LOST_MESSAGES}{}@{}", self.topic, self.group)
    }
}

#[derive(Default)]
pub(crate) struct Losses {
    /// By group and topic.
    table: Mutex<BTreeMap<(String, String), Loss>>,
    /// All lost messages, including those of groups and topics that have since been deleted.
    total: AtomicU64,
}

impl Losses {
    pub(crate) fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    pub(crate) fn list(&self) -> Vec<Loss> {
        let table = self.table.lock();
        table
            .values()
            .filter(|loss| loss.messages > 0)
            .cloned()
            .collect()
    }

    fn change<R>(&self, queue: GroupQueue<'_>, update: impl FnOnce(&mut Loss) -> R) -> R {
        let mut table = self.table.lock();
        let entry = table.entry((queue.group.to_owned(), queue.topic.to_owned()));
        update(entry.or_insert_with_key(|(group, topic)| Loss {
            group: group.clone(),
            topic: topic.clone(),
            ..Loss::default()
        }))
    }
}

impl Positions {
    /// Runs `count_deleted` for all groups, including those that are not reading. Also forgets the counts of deleted
    /// groups and topics.
    pub(crate) fn count_all_deleted(&self) {
        // Find the deleted groups and topics first, so that no other table is read under the lock.
        let mut deleted_keys = Vec::from_iter(self.losses.table.lock().keys().cloned());
        deleted_keys
            .retain(|(group, topic)| !self.groups.contains(group) || !self.topics.contains(topic));
        for key in &deleted_keys {
            self.losses.table.lock().remove(key);
        }
        if self.config.get().is_slave() {
            return;
        }
        // Refresh the dropped topics first, because deletions from a dropped topic are no loss to the group.
        for group in self.clients.consumer_groups() {
            self.record_dropped_topics(&group);
        }
        for (group, topic, queues) in self.offsets.all() {
            if !self.has_unsubscribed(&group, &topic) {
                for &queue_id in queues.keys() {
                    self.count_deleted(GroupQueue::new(&group, &topic, queue_id));
                }
            }
        }
    }

    /// Counts what the group has not consumed below the start of the queue. Call it before the group moves past those
    /// messages.
    pub(crate) fn count_deleted(&self, queue: GroupQueue<'_>) {
        let queue_start = self.first_offset(queue.topic, queue.queue_id);
        if queue_start > 0 {
            self.count_below(
                queue,
                queue_start,
                &self.unconsumed_below(queue, queue_start),
            );
        }
    }

    /// Counts the messages that a read from `offset` has skipped because they no longer exist.
    pub(crate) fn count_skipped(
        &self,
        queue: GroupQueue<'_>,
        offset: i64,
        filter: &PullFilter,
        result: &GetResult,
    ) {
        let GroupQueue {
            group,
            topic,
            queue_id,
        } = queue;
        let next = result.next_begin_offset.get();
        let skipped = next
            .saturating_sub(offset)
            .saturating_sub(result.count as i64);
        if skipped <= 0 {
            return;
        }
        let committed_offset = || self.offsets.get(group, topic, queue_id);
        if result.status == GetStatus::OffsetTooSmall {
            // The read began below the queue's start. An online group without a committed offset is broadcasting, so
            // its loss is counted from the requested offset. But a read from offset 0 shows no loss: it only asks for
            // the oldest message.
            if committed_offset().is_none() && offset > 0 && self.clients.is_online(group) {
                self.count_below(queue, next, std::slice::from_ref(&(offset..next)));
            } else {
                self.count_deleted(queue);
            }
        } else if matches!(filter, PullFilter::All) && committed_offset().is_some() {
            // Without a filter, only a damaged record or a loss in the archive leaves a gap.
            let is_new = self.losses.change(queue, |loss| {
                let skipped_to = loss.skipped_to.entry(queue_id).or_default();
                let is_new = offset >= *skipped_to;
                *skipped_to = next.max(*skipped_to);
                is_new
            });
            if is_new {
                self.count_lost(queue, skipped.unsigned_abs());
            }
        }
    }

    /// Called when a group starts at `offset` or rewinds to it. Messages that were deleted earlier do not count as its
    /// loss.
    pub(super) fn ignore_already_deleted(&self, queue: GroupQueue<'_>, offset: i64) {
        let queue_start = self.first_offset(queue.topic, queue.queue_id);
        if offset < queue_start {
            self.losses.change(queue, |loss| {
                loss.deleted_to.insert(queue.queue_id, queue_start)
            });
        }
    }

    /// The offsets below `end` that a receiving group has not consumed: its pending messages, and all offsets from its
    /// cursor on. `None` if the group does not receive from this queue.
    pub(super) fn unacknowledged_below(
        &self,
        queue: GroupQueue<'_>,
        end: i64,
    ) -> Option<Vec<Range<i64>>> {
        let tables = self.log.tables();
        tables.with_in_flight_queue((queue.group, queue.topic), queue.queue_id, |pop_state| {
            let pending = pop_state.pending_below(end).map(|(offsets, _)| offsets);
            Vec::from_iter(pending.chain(Some(pop_state.cursor()..end)))
        })
    }

    /// The offsets below `queue_start` that the group has not consumed.
    fn unconsumed_below(&self, queue: GroupQueue<'_>, queue_start: i64) -> Vec<Range<i64>> {
        let GroupQueue {
            group,
            topic,
            queue_id,
        } = queue;
        self.unacknowledged_below(queue, queue_start)
            .unwrap_or_else(|| {
                let committed = self
                    .offsets
                    .get(group, topic, queue_id)
                    .filter(|offset| *offset >= 0);
                // Start at the next pull, not at the committed offset: a running member already holds the messages in
                // between.
                Vec::from_iter(committed.map(|offset| {
                    self.next_pull_offset(group, topic, queue_id, offset)..queue_start
                }))
            })
    }

    /// Counts the `unconsumed` offsets as lost, except those that an earlier call has covered.
    fn count_below(&self, queue: GroupQueue<'_>, queue_start: i64, unconsumed: &[Range<i64>]) {
        if unconsumed.iter().all(Range::is_empty) || !self.counts_losses_of(queue.group) {
            return;
        }
        let counted_to = self
            .losses
            .change(queue, |loss| {
                loss.deleted_to.insert(queue.queue_id, queue_start)
            })
            .unwrap_or(0);
        let uncounted = |offsets: &Range<i64>| {
            (offsets.end - offsets.start.max(counted_to))
                .max(0)
                .unsigned_abs()
        };
        self.count_lost(queue, unconsumed.iter().map(uncounted).sum());
    }

    /// A slave counts no losses, because its master may still have the messages.
    fn counts_losses_of(&self, group: &str) -> bool {
        !self.config.get().is_slave()
            && !name::is_system_group(group)
            && self.groups.contains(group)
    }

    fn count_lost(&self, queue: GroupQueue<'_>, messages: u64) {
        let GroupQueue {
            group,
            topic,
            queue_id,
        } = queue;
        if messages == 0 || !self.counts_losses_of(group) {
            return;
        }
        let now_ms = self.clock.now_ms();
        self.losses.total.fetch_add(messages, Ordering::Relaxed);
        self.losses.change(queue, |loss| {
            loss.messages += messages;
            loss.last_ms = now_ms;
        });
        tracing::warn!(
            group,
            topic,
            queue_id,
            messages,
            "a group has lost messages: they were deleted or damaged before it consumed them"
        );
    }
}
