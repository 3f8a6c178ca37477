//! Decides during recovery which records of the commit log get no consume-queue entry, because their topic was deleted.
//!
//! This broker records its deletions in the queue list (the file `queues`). A RocketMQ 4.9.8 broker that used the store
//! records none, so its deletions are inferred from missing queues.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use minimq_protocol::message::RecordRef;

use super::queue_list::{DeletedTopics, QueueList, TopicsToRebuild};
use crate::checkpoint::CheckpointContent;

/// Ids of the queues of each topic.
pub(crate) type QueueNames = HashMap<Box<str>, HashSet<i32>>;

/// The known topic deletions. The default has none, and ignores no record.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    /// Deleted topics, and the log offsets below which their messages are ignored.
    deleted: DeletedTopics,
    /// Topics whose queues are built again from the whole log.
    topics_to_rebuild: TopicsToRebuild,
    /// Whether the queue list was corrupt, so that any topic may have an unlisted deletion.
    is_incomplete: bool,
    /// All records below this log offset had queue entries at some time. If the queue of such a record is missing, it
    /// was deleted.
    ever_dispatched: i64,
    inferred: InferredDeletions,
}

/// Queues that a 4.9.8 broker has deleted: records had entries in them, but the queues do not exist.
#[derive(Debug)]
enum InferredDeletions {
    /// All queues except these, which are listed or on disk.
    AllBut(QueueNames),
    /// All queues of these topics, because a 4.9.8 broker leaves an empty folder for a deleted topic.
    Topics(HashSet<String>),
}

impl Default for InferredDeletions {
    fn default() -> Self {
        Self::Topics(HashSet::new())
    }
}

impl Deletions {
    /// Uses a list of queues that matches the checkpoint, and the queues on disk.
    pub(super) fn from_queue_list(
        checkpoint: &CheckpointContent,
        queue_list: &QueueList,
        on_disk: QueueNames,
    ) -> Self {
        let mut known = on_disk;
        for lost in queue_list.lost() {
            let queues = known.entry(lost.topic.as_str().into()).or_default();
            queues.insert(lost.queue_id);
        }
        let flushed = checkpoint.flushed_offset.unwrap_or(0);
        let ever_dispatched = checkpoint.entered_offset.or(checkpoint.dispatched_offset);
        Self {
            deleted: queue_list.deleted().clone(),
            topics_to_rebuild: queue_list.topics_to_rebuild().clone(),
            is_incomplete: queue_list.lacks_deletions,
            ever_dispatched: flushed.min(ever_dispatched.unwrap_or(0)),
            inferred: InferredDeletions::AllBut(known),
        }
    }

    /// Used after a clean stop of a 4.9.8 broker that left folders of topics without queues. Records below
    /// `ever_dispatched` had entries in their queues.
    pub(crate) fn by_empty_folders(topics: Vec<String>, ever_dispatched: i64) -> Self {
        Self {
            ever_dispatched,
            inferred: InferredDeletions::Topics(topics.into_iter().collect()),
            ..Self::default()
        }
    }

    /// As `from_queue_list`, but parses the queue list from `text`.
    pub(crate) fn read(text: &str, checkpoint: &CheckpointContent, on_disk: QueueNames) -> Self {
        let mut queue_list = QueueList::new(Path::new(""));
        // `false` marks every listed queue as lost, so that `from_queue_list` counts all of them as known.
        queue_list.load_text(text, |_, _| false);
        queue_list.complete_interrupted_deletions();
        Self::from_queue_list(checkpoint, &queue_list, on_disk)
    }

    /// Whether to ignore a record: it precedes a recorded deletion of its topic, or it once had an entry in a queue
    /// that no longer exists. The latter does not count for queues that recovery itself has removed for a rebuild.
    pub(crate) fn is_deleted(&self, record: &RecordRef<'_>) -> bool {
        let (topic, at) = (record.topic(), record.physical_offset());
        let deleted_below = self.deleted.get(topic);
        deleted_below.is_some_and(|below| at < *below)
            || (at + record.size() as i64 <= self.ever_dispatched
                && !self.topics_to_rebuild.contains(topic)
                && self.inferred.contains(topic, record.queue_id()))
    }

    /// Whether the records of a topic that are not ignored may be from before and after its deletion.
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
