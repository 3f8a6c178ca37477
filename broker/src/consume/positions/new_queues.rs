//! Detects queues that a consumer group must read from the beginning, whatever its start policy for new topics is.
//! There are two cases:
//!
//! * A queue was added to a topic that the group reads. The group has no offset there, and starting at the end would
//!   skip the queue's first messages. `is_added_queue` distinguishes this from a group that is new to the topic, with
//!   the help of `record_first_start`.
//! * A topic was deleted and recreated. A running consumer still holds, say, offset 500 of the old topic, and would
//!   skip 500 messages of the new one. So the deletion calls `mark_offsets_stale`. While `is_stale` is true, the broker
//!   treats the consumer's pulls as out of range, and its commits as 0. That ends, queue by queue, when the consumer
//!   pulls from offset 0 or queries its offset.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use minimq_protocol::body::MessageModel;
use tokio::time::Instant;

use crate::base::Mutex;
use crate::state::MAX_QUEUES;

use super::{GroupQueue, Positions};

/// A new group is expected to store an offset for each queue within this time after its first offset query.
const FIRST_START_WINDOW: Duration = Duration::from_secs(120);
/// Expired entries of `first_starts` are pruned only from this size on.
const PRUNE_THRESHOLD: usize = 1024;

/// By group, then by topic.
type Table<T> = HashMap<String, HashMap<String, T>>;

/// What the broker remembers to tell new queues from others.
#[derive(Debug, Default)]
pub(crate) struct NewQueues {
    /// By group and topic: when a group without offsets queried one, and how many queues the topic had then.
    first_starts: Mutex<HashMap<(String, String), (Instant, i32)>>,
    /// Whether `stale` has any entry, so that the usual case needs no lock.
    has_stale: AtomicBool,
    stale: Mutex<Table<StaleOffsets>>,
}

/// A group whose members were connected when a topic of theirs was deleted.
#[derive(Debug)]
struct StaleOffsets {
    /// For a broadcasting group, whose members keep their own offsets: the connection ids of those members.
    broadcast_members: Option<HashSet<u64>>,
    /// The queues that have been restarted from offset 0, each with the member's connection id if the group broadcasts.
    restarted: HashSet<(i32, Option<u64>)>,
}

impl NewQueues {
    /// Whether a consumer's offset belongs to a topic that has been deleted since. A call with offset 0 records that
    /// the consumer has restarted, after which its offsets are valid again.
    pub(crate) fn is_stale(&self, queue: GroupQueue<'_>, connection: u64, offset: i64) -> bool {
        if !self.has_stale.load(Ordering::Acquire) {
            return false;
        }
        let mut all = self.stale.lock();
        let topics = all.get_mut(queue.group);
        let Some(stale) = topics.and_then(|topics| topics.get_mut(queue.topic)) else {
            return false;
        };
        // A broadcasting member that connected after the deletion is not affected.
        if stale
            .broadcast_members
            .as_ref()
            .is_some_and(|members| !members.contains(&connection))
        {
            return false;
        }
        let queue_id = queue.queue_id;
        let reader = (
            queue_id,
            stale.broadcast_members.is_some().then_some(connection),
        );
        if offset <= 0 && (0..MAX_QUEUES).contains(&queue_id) {
            stale.restarted.insert(reader);
        }
        offset > 0 && !stale.restarted.contains(&reader)
    }

    /// Called when a group's last member has left, so that no client holds stale offsets any more.
    pub(crate) fn forget_group(&self, group: &str) {
        let mut all = self.stale.lock();
        all.remove(group);
        self.has_stale.store(!all.is_empty(), Ordering::Release);
    }
}

impl Positions {
    /// Marks the offsets of all groups that subscribe to `topic` as stale. Called when the topic is deleted.
    pub(crate) fn mark_offsets_stale(&self, topic: &str) {
        // What this broker knew of the topic's readers at other brokers is outdated too.
        self.new_sets.deleted_topics.lock().insert(topic.to_owned());
        for name in self.clients.groups_subscribing(topic) {
            self.mark_group_offsets_stale(name, topic);
        }
    }

    /// Marks the offsets that a group's running members hold for a topic as stale, so that they restart at offset 0.
    pub(super) fn mark_group_offsets_stale(&self, group_name: String, topic: &str) {
        let Some(group) = self.clients.group(&group_name) else {
            return;
        };
        let members = group.members.iter().map(|member| member.connection.id());
        let stale = StaleOffsets {
            broadcast_members: (group.model == Some(MessageModel::Broadcasting))
                .then(|| members.collect()),
            restarted: HashSet::new(),
        };
        let mut all = self.new_queues.stale.lock();
        all.entry(group_name)
            .or_default()
            .insert(topic.to_owned(), stale);
        self.new_queues.has_stale.store(true, Ordering::Release);
    }

    /// Called when a group queries its offset in a queue in which it has none. If the group is new to the topic,
    /// records the time and the topic's queue count for `is_added_queue`. A group that may already read the topic at
    /// other brokers does not count as new.
    pub(crate) fn record_first_start(&self, group: &str, topic: &str, queue_count: i32) {
        if self.offsets.has_offsets(group, topic)
            || !self.groups.contains(group)
            || self.may_have_unknown_readers(topic)
        {
            return;
        }
        let mut starts = self.new_queues.first_starts.lock();
        // Prune only when the map would have to grow, which amortizes the scan.
        if starts.len() >= PRUNE_THRESHOLD && starts.len() == starts.capacity() {
            starts.retain(|_, (since, _)| since.elapsed() < FIRST_START_WINDOW);
        }
        starts.insert(
            (group.to_owned(), topic.to_owned()),
            (Instant::now(), queue_count),
        );
    }

    /// Whether a queue in which a group has no offset may have been added after the group began to read the topic.
    pub(crate) fn is_added_queue(&self, group: &str, topic: &str, queue_id: i32) -> bool {
        if !self.offsets.has_offsets(group, topic) {
            // The group is new here, but may already read the topic on other brokers.
            return self.may_have_unknown_readers(topic);
        }
        // The group has offsets in other queues, so this queue normally counts as added. But the members of a new group
        // do not all store their first offsets at the same moment. So a queue that already existed at the group's
        // recent first start does not count.
        let starts = self.new_queues.first_starts.lock();
        let start = starts.get(&(group.to_owned(), topic.to_owned()));
        start.is_none_or(|(since, queue_count)| {
            since.elapsed() >= FIRST_START_WINDOW || queue_id >= *queue_count
        })
    }
}
