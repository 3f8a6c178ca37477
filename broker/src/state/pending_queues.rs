//! A table of the queues in which the broker waits for a group's consumers: after a seek, or after a topic's deletion.

use std::collections::BTreeSet;

use minimq_journal::{Change, PendingQueues};

use super::nested_map::NestedMap;

/// Maximum number of queue ids in one change, so that the change fits into the smallest log file.
const IDS_PER_CHANGE: usize = 64;

/// The variant of `Change` that edits a table.
type ChangeKind = fn(PendingQueues) -> Change;

/// By group and topic.
#[derive(Debug, Default)]
pub(crate) struct PendingQueueTable(NestedMap<PendingQueues>);

impl PendingQueueTable {
    pub(crate) fn is_pending(&self, group: &str, topic: &str, queue_id: i32) -> bool {
        let is_listed = |pending: &PendingQueues| pending.queue_ids.contains(&queue_id);
        self.0.read(group, topic, is_listed).unwrap_or(false)
    }

    /// The number of pairs of a group and a topic.
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// Adds the change's queues to the pending ones if `change.is_pending`, and otherwise removes them.
    pub(super) fn apply(&self, mut change: PendingQueues) {
        let pending = self.0.get(&change.group, &change.topic);
        let pending = pending.map_or_else(BTreeSet::new, |pending| pending.queue_ids);
        change.queue_ids = if change.is_pending {
            &pending | &change.queue_ids
        } else {
            &pending - &change.queue_ids
        };
        // Store the result as a change that marks all these queues as pending, which is what a snapshot needs.
        change.is_pending = true;
        if change.queue_ids.is_empty() {
            self.0.remove(&change.group, &change.topic);
        } else {
            self.0
                .insert(change.group.clone(), change.topic.clone(), change);
        }
    }

    pub(super) fn remove(&self, group: &str, topic: Option<&str>) {
        self.0.remove_one_or_all(group, topic);
    }

    pub(super) fn remove_topic(&self, topic: &str) {
        self.0.remove_inner(topic);
    }

    pub(super) fn retain_topics(&self, keep: impl Fn(&str) -> bool) {
        self.0.retain_inner(keep);
    }

    pub(crate) fn snapshot_items(&self, kind: ChangeKind) -> impl Iterator<Item = Vec<Change>> {
        let changes = move |pending: &PendingQueues| pending_queue_changes(kind, pending);
        (self.0.batches()).map(move |batch| batch.iter().flat_map(changes).collect())
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}

pub(crate) fn pending_queue_changes(kind: ChangeKind, pending: &PendingQueues) -> Vec<Change> {
    let for_ids = |ids: &[i32]| PendingQueues {
        group: pending.group.clone(),
        topic: pending.topic.clone(),
        queue_ids: ids.iter().copied().collect(),
        is_pending: pending.is_pending,
    };
    let ids = Vec::from_iter(pending.queue_ids.iter().copied());
    Vec::from_iter(ids.chunks(IDS_PER_CHANGE).map(for_ids).map(kind))
}
