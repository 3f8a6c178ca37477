//! Keeps recovery from bringing deleted topics back. Deleting a topic removes its consume queues, but its records stay
//! in the commit log, so recovery must know which ones to skip. It learns of deletions from two sources:
//!
//! 1. Recorded deletions. The queue list names each deleted topic, with the log offset of its deletion.
//! 2. Inferred deletions. A RocketMQ 4.9.8 broker, which may have used the store at any earlier time, records no
//!    deletions. But if a record was once dispatched and its queue no longer exists, the queue must have been deleted.
//!
//! If mini-MQ ran on the store last, `from_queue_list` uses both sources. If RocketMQ did, the queue list is outdated,
//! and `by_empty_folders` infers deletions from the queues' folders alone.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use minimq_protocol::message::RecordRef;

use super::queue_list::{DeletedTopics, QueueList, TopicsToRebuild};
use crate::checkpoint::CheckpointContent;

pub(crate) type QueueIdsByTopic = HashMap<Box<str>, HashSet<i32>>;

/// The default value has no deletions, so no record is skipped.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    deleted: DeletedTopics,
    /// Deleted topics whose old entries cannot be told from newer ones, as after a crash during the deletion. Recovery
    /// itself removes their queues and rebuilds them from the whole log, so a missing queue does not imply a deletion.
    topics_to_rebuild: TopicsToRebuild,
    /// Whether the queue list was damaged, so that any topic may have an unlisted deletion.
    is_incomplete: bool,
    /// All records below this log offset were dispatched at some time.
    dispatched_below: i64,
    inferred: InferredDeletions,
}

/// The queues that are taken to have been deleted by a RocketMQ broker.
#[derive(Debug)]
enum InferredDeletions {
    /// All queues except these, which are in the queue list or on disk.
    AllBut(QueueIdsByTopic),
    /// All queues of these topics, because a 4.9.8 broker leaves an empty folder for a deleted topic.
    Topics(HashSet<String>),
}

impl Default for InferredDeletions {
    fn default() -> Self {
        Self::Topics(HashSet::new())
    }
}

impl Deletions {
    /// Takes the recorded deletions from `queue_list`. Any queue that is neither listed nor in `on_disk` is inferred to
    /// be deleted. `checkpoint` must have been written by mini-MQ, or else the list is outdated.
    pub(super) fn from_queue_list(
        checkpoint: &CheckpointContent,
        queue_list: &QueueList,
        on_disk: QueueIdsByTopic,
    ) -> Self {
        let mut known = on_disk;
        // A lost queue is to be rebuilt, not treated as deleted.
        for lost in queue_list.lost() {
            let queues = known.entry(lost.topic.as_str().into()).or_default();
            queues.insert(lost.queue_id);
        }
        // No deletion is inferred beyond the flushed part of the log.
        let flushed = checkpoint.flushed_offset.unwrap_or(0);
        let dispatched_below = checkpoint.entered_offset.or(checkpoint.dispatched_offset);
        Self {
            deleted: queue_list.deleted().clone(),
            topics_to_rebuild: queue_list.topics_to_rebuild().clone(),
            is_incomplete: queue_list.lacks_deletions,
            dispatched_below: flushed.min(dispatched_below.unwrap_or(0)),
            inferred: InferredDeletions::AllBut(known),
        }
    }

    /// Infers that `topics` were deleted. Used after a clean stop of a RocketMQ broker that left their folders empty.
    pub(crate) fn by_empty_folders(topics: Vec<String>, dispatched_below: i64) -> Self {
        Self {
            dispatched_below,
            inferred: InferredDeletions::Topics(topics.into_iter().collect()),
            ..Self::default()
        }
    }

    /// As `from_queue_list`, for inspecting a store without opening it. `text` is the content of the file `queues`.
    pub(crate) fn read(
        text: &str,
        checkpoint: &CheckpointContent,
        on_disk: QueueIdsByTopic,
    ) -> Self {
        let mut queue_list = QueueList::new(Path::new(""));
        // Report every listed queue as lost, so that `from_queue_list` never takes a listed queue for deleted.
        let has_entries = |_topic: &str, _queue_id: i32| false;
        queue_list.load_text(text, has_entries);
        queue_list.complete_interrupted_deletions();
        Self::from_queue_list(checkpoint, &queue_list, on_disk)
    }

    /// Whether a record precedes a recorded deletion of its topic, or once had an entry in a queue that no longer
    /// exists. A queue that recovery itself has removed for a rebuild does not count.
    pub(crate) fn is_deleted(&self, record: &RecordRef<'_>) -> bool {
        let (topic, log_offset) = (record.topic(), record.physical_offset());
        let deleted_below = self.deleted.get(topic);
        deleted_below.is_some_and(|below| log_offset < *below)
            || (log_offset + record.size() as i64 <= self.dispatched_below
                && !self.topics_to_rebuild.contains(topic)
                && self.inferred.contains(topic, record.queue_id()))
    }

    /// Whether the exact offset of the topic's deletion may be unknown. `is_deleted` may then return false for records
    /// of both the deleted topic and the recreated one.
    pub(crate) fn may_span_deletion(&self, topic: &str) -> bool {
        self.is_incomplete || self.topics_to_rebuild.contains(topic)
    }
}

impl InferredDeletions {
    fn contains(&self, topic: &str, queue_id: i32) -> bool {
        match self {
            Self::AllBut(known) => known
                .get(topic)
                .is_none_or(|queues| !queues.contains(&queue_id)),
            Self::Topics(topics) => topics.contains(topic),
        }
    }
}
