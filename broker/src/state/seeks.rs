//! The table of pending seeks. The target of a seek is the group's stored offset.

use std::collections::BTreeSet;

use minimq_journal::{Change, Seek};

use super::nested_map::NestedMap;

/// Maximum number of queue ids in one change, so that the change fits into the smallest log file.
const IDS_PER_CHANGE: usize = 64;

/// The queues with a pending seek, by group and topic.
#[derive(Debug, Default)]
pub(crate) struct Seeks(NestedMap<Seek>);

impl Seeks {
    pub(crate) fn is_pending(&self, group: &str, topic: &str, queue_id: i32) -> bool {
        let is_listed = |seek: &Seek| seek.queue_ids.contains(&queue_id);
        self.0.read(group, topic, is_listed).unwrap_or(false)
    }

    /// Adds the change's queues to the pending ones if `change.is_pending`, and otherwise removes them.
    pub(super) fn apply(&self, mut change: Seek) {
        let pending = self.0.get(&change.group, &change.topic);
        let pending = pending.map_or_else(BTreeSet::new, |seek| seek.queue_ids);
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

    pub(crate) fn snapshot_items(&self) -> impl Iterator<Item = Vec<Change>> {
        self.0
            .batches()
            .map(|batch| batch.iter().flat_map(seek_changes).collect())
    }

    pub(super) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}

pub(crate) fn seek_changes(seek: &Seek) -> Vec<Change> {
    let seek_for_ids = |ids: &[i32]| Seek {
        group: seek.group.clone(),
        topic: seek.topic.clone(),
        queue_ids: ids.iter().copied().collect(),
        is_pending: seek.is_pending,
    };
    let ids = Vec::from_iter(seek.queue_ids.iter().copied());
    Vec::from_iter(
        ids.chunks(IDS_PER_CHANGE)
            .map(seek_for_ids)
            .map(Change::Seek),
    )
}
