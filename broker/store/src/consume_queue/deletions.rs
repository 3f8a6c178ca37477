//! Decides at start which records of the log to ignore, because their topic was deleted.
//!
//! `queue_list` records deletions while the store is open.

use std::collections::{HashMap, HashSet};
use std::path::Path;

use minimq_protocol::message::RecordRef;

use super::queue_list::{DeletedTopics, QueueList, RemadeTopics};
use crate::checkpoint::CheckpointContent;

/// Ids of the queues of each topic.
pub(crate) type QueueNames = HashMap<Box<str>, HashSet<i32>>;

/// Known deletions. Without any, all records count.
#[derive(Debug, Default)]
pub(crate) struct Deletions {
    /// Deleted topics, and the log offsets below which their messages are ignored.
    deleted: DeletedTopics,
    /// Topics whose queues are built again from the whole log.
    remade: RemadeTopics,
    /// Any topic may have a deletion that is not listed.
    is_incomplete: bool,
    /// All records below this offset had entries in their queues once.
    entered: i64,
    by_others: ByOthers,
}

/// Queues that a 4.9.8 broker has deleted: records had entries in them, but the queues do not exist.
#[derive(Debug)]
enum ByOthers {
    /// All queues except these, which are listed or on disk.
    AllBut(QueueNames),
    /// All queues of these topics, because a 4.9.8 broker leaves an empty folder for a deleted topic.
    Of(HashSet<String>),
}

impl Default for ByOthers {
    fn default() -> Self {
        Self::Of(HashSet::new())
    }
}

impl Deletions {
    /// Uses a list of queues that matches the checkpoint, and the queues on disk.
    pub(super) fn listed(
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
        let entered = checkpoint.entered_offset.or(checkpoint.dispatched_offset);
        Self {
            deleted: queue_list.deleted().clone(),
            remade: queue_list.remade().clone(),
            is_incomplete: queue_list.lacks_deletions,
            entered: flushed.min(entered.unwrap_or(0)),
            by_others: ByOthers::AllBut(known),
        }
    }

    /// Used after a clean stop of a 4.9.8 broker that left folders of topics without queues. Records below `entered`
    /// had entries in their queues.
    pub(crate) fn by_empty_folders(topics: Vec<String>, entered: i64) -> Self {
        Self {
            entered,
            by_others: ByOthers::Of(topics.into_iter().collect()),
            ..Self::default()
        }
    }

    /// Uses the text of the list and the queues on disk.
    pub(crate) fn read(text: &str, checkpoint: &CheckpointContent, on_disk: QueueNames) -> Self {
        let mut queue_list = QueueList::new(Path::new(""));
        queue_list.take_in(text, |_, _| false);
        queue_list.end_begun_deletions();
        Self::listed(checkpoint, &queue_list, on_disk)
    }

    /// Whether to ignore a record.
    pub(crate) fn is_deleted(&self, record: &RecordRef<'_>) -> bool {
        let (topic, at) = (record.topic(), record.physical_offset());
        let deleted_below = self.deleted.get(topic);
        deleted_below.is_some_and(|below| at < *below)
            || (at + record.size() as i64 <= self.entered
                && !self.remade.contains(topic)
                && self.by_others.has(topic, record.queue_id()))
    }

    /// Whether the records of a topic that are not ignored may be from before and after its deletion.
    pub(crate) fn may_span_deletion(&self, topic: &str) -> bool {
        self.is_incomplete || self.remade.contains(topic)
    }
}

impl ByOthers {
    fn has(&self, topic: &str, queue_id: i32) -> bool {
        match self {
            Self::AllBut(known) => known
                .get(topic)
                .is_none_or(|queues| !queues.contains(&queue_id)),
            Self::Of(topics) => topics.contains(topic),
        }
    }
}
