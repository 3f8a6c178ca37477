//! The table of consumer offsets: group → topic → queue → offset. A commit changes the table at once; the journal
//! persists the changed offsets soon after.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use minimq_journal::LETTER_MOVER_GROUP;
use minimq_protocol::body::ConsumerOffsetWrapper;

use crate::base::{HashMap, Mutex, RwLock};

/// Between topic and group in the keys of `consumerOffset.json`.
const SEPARATOR: char = '@';
const REFUSAL_LOG_INTERVAL_MS: u64 = 60_000;

/// Offsets by queue id.
pub(crate) type QueueOffsets = BTreeMap<i32, i64>;

/// Offsets of all groups.
#[derive(Debug, Default)]
pub struct OffsetTable {
    content: RwLock<Content>,
    /// Rises with every change.
    change_count: AtomicI64,
    /// When `should_log_refusal` last returned true, ms since 1970.
    refusal_logged_ms: AtomicI64,
    slave_commits: Mutex<SlaveCommits>,
}

/// Commits that a slave receives while its master is unreachable. They are kept apart from the offsets that replication
/// brings. They are discarded once the log no longer ends at `log_end`, because replication has then resumed.
#[derive(Debug, Default)]
struct SlaveCommits {
    log_end: i64,
    offsets: Offsets,
}

#[derive(Debug, Default)]
struct Content {
    all: Offsets,
    /// Commits that are in no journal record yet.
    unwritten: Offsets,
}

impl Content {
    /// Checks a group's position in a queue after a change, in debug builds. An unwritten commit that differed from
    /// the position would move the group at the next restart, or bring back a position that was deleted.
    fn assert_position(&self, group: &str, topic: &str, queue_id: i32) {
        if !cfg!(debug_assertions) {
            return;
        }
        let position = self.all.offset(group, topic, queue_id);
        let unwritten = self.unwritten.offset(group, topic, queue_id);
        assert!(
            unwritten.is_none() || unwritten == position,
            "{group} is at {position:?} in queue {queue_id} of {topic}, but the journal would get {unwritten:?}"
        );
    }
}

#[derive(Debug, Default)]
pub(crate) struct Offsets {
    groups: HashMap<Arc<str>, HashMap<String, QueueOffsets>>,
    count: usize,
}

impl Offsets {
    fn queues_mut(&mut self, group: &str, topic: &str) -> Option<&mut QueueOffsets> {
        self.groups.get_mut(group)?.get_mut(topic)
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn offset(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        self.get(group, topic)?.get(&queue_id).copied()
    }

    fn get(&self, group: &str, topic: &str) -> Option<&QueueOffsets> {
        self.groups.get(group)?.get(topic)
    }

    pub(crate) fn set(&mut self, group: &str, topic: &str, queue_id: i32, offset: i64) {
        let before = match self.queues_mut(group, topic) {
            Some(queues) => queues.insert(queue_id, offset),
            None => {
                let topics = self.groups.entry(group.into()).or_default();
                topics
                    .entry(topic.to_owned())
                    .or_default()
                    .insert(queue_id, offset)
            }
        };
        self.count += usize::from(before.is_none());
    }

    fn remove_queue(&mut self, group: &str, topic: &str, queue_id: i32) {
        let removed = self
            .queues_mut(group, topic)
            .and_then(|queues| queues.remove(&queue_id));
        self.count -= usize::from(removed.is_some());
    }

    fn remove(&mut self, group: &str, topic: Option<&str>) {
        let Some(topics) = self.groups.get_mut(group) else {
            return;
        };
        self.count -= match topic {
            Some(topic) => topics.remove(topic).map_or(0, |queues| queues.len()),
            None => topics.drain().map(|(_, queues)| queues.len()).sum(),
        };
        if topics.is_empty() {
            self.groups.remove(group);
        }
    }

    fn remove_topic(&mut self, topic: &str) {
        self.groups.retain(|_, topics| {
            self.count -= topics.remove(topic).map_or(0, |queues| queues.len());
            !topics.is_empty()
        });
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &String, &QueueOffsets)> {
        let groups = self.groups.iter();
        groups.flat_map(|(group, topics)| {
            topics
                .iter()
                .map(move |(topic, queues)| (group, topic, queues))
        })
    }
}

pub(crate) fn warn_if_moved_back(
    (group, topic, queue_id): (&str, &str, i32),
    before: i64,
    offset: i64,
) {
    if before > offset {
        tracing::warn!(
            group,
            topic,
            queue_id,
            before,
            offset,
            "an offset went back"
        );
    }
}

impl OffsetTable {
    /// Builds the table from `consumerOffset.json`, or from the answer to `GET_ALL_CONSUMER_OFFSET`.
    pub(crate) fn from_wrapper(table: ConsumerOffsetWrapper) -> Self {
        let this = Self::default();
        for (key, queues) in table.offset_table {
            match key.split_once(SEPARATOR) {
                Some((topic, group)) => {
                    this.set_persisted(group, topic, &queues.into_iter().collect::<Vec<_>>())
                }
                None => tracing::warn!(
                    key,
                    "an entry of a table of offsets is no topic@group, dropped"
                ),
            }
        }
        this
    }

    fn change<R>(&self, change: impl FnOnce(&mut Content) -> R) -> R {
        let mut content = self.content.write();
        self.change_count.fetch_add(1, Ordering::Relaxed);
        change(&mut content)
    }

    pub(crate) fn change_count(&self) -> i64 {
        self.change_count.load(Ordering::Relaxed)
    }

    /// How many offsets there are.
    pub fn len(&self) -> usize {
        self.content.read().all.count
    }

    /// Whether the table has no offsets.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A group's offset of a queue.
    pub fn get(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        self.content.read().all.offset(group, topic, queue_id)
    }

    /// Sets a group's offset in a queue, forwards or backwards.
    pub fn commit(&self, group: &str, topic: &str, queue_id: i32, offset: i64) {
        self.commit_if((group, topic, queue_id), offset, |_| true);
    }

    /// Sets a group's offset of a queue only if it already has one. Returns whether it had.
    pub fn update(&self, group: &str, topic: &str, queue_id: i32, offset: i64) -> bool {
        self.commit_if((group, topic, queue_id), offset, |stored| stored.is_some())
    }

    /// Commits `offset` if the stored offset meets `condition`, and returns whether it did. The check and the change
    /// are atomic.
    pub(crate) fn commit_if(
        &self,
        (group, topic, queue_id): (&str, &str, i32),
        offset: i64,
        condition: impl FnOnce(Option<i64>) -> bool,
    ) -> bool {
        let mut content = self.content.write();
        let stored = content.all.offset(group, topic, queue_id);
        if !condition(stored) {
            return false;
        }
        if stored != Some(offset) {
            content.all.set(group, topic, queue_id, offset);
            content.unwritten.set(group, topic, queue_id, offset);
            content.assert_position(group, topic, queue_id);
            self.change_count.fetch_add(1, Ordering::Relaxed);
            warn_if_moved_back((group, topic, queue_id), stored.unwrap_or(offset), offset);
        }
        true
    }

    pub(crate) fn has_unwritten(&self) -> bool {
        self.content.read().unwritten.count > 0
    }

    pub(crate) fn take_unwritten(&self) -> Offsets {
        let mut content = self.content.write();
        if cfg!(debug_assertions) {
            for (group, topic, queues) in content.unwritten.iter() {
                (queues.keys())
                    .for_each(|queue_id| content.assert_position(group, topic, *queue_id));
            }
        }
        std::mem::take(&mut content.unwritten)
    }

    /// Puts back `commits` from `take_unwritten` that were not written. Commits made since then take precedence.
    pub(crate) fn requeue_unwritten(&self, mut commits: Offsets) {
        let mut content = self.content.write();
        for (group, topic, newer) in content.unwritten.iter() {
            newer
                .iter()
                .for_each(|(id, offset)| commits.set(group, topic, *id, *offset));
        }
        content.unwritten = commits;
    }

    /// Applies offsets that the journal already holds, so they need not be written again.
    pub(crate) fn set_persisted(&self, group: &str, topic: &str, queues: &[(i32, i64)]) {
        self.change(|content| {
            for &(queue_id, offset) in queues {
                content.all.set(group, topic, queue_id, offset);
                content.unwritten.remove_queue(group, topic, queue_id);
                content.assert_position(group, topic, queue_id);
            }
        });
    }

    pub(crate) fn remove(&self, group: &str, topic: Option<&str>) {
        self.change(|content| {
            content.all.remove(group, topic);
            content.unwritten.remove(group, topic);
        });
        self.slave_commits.lock().offsets.remove(group, topic);
    }

    pub(crate) fn remove_topic(&self, topic: &str) {
        self.change(|content| {
            content.all.remove_topic(topic);
            content.unwritten.remove_topic(topic);
        });
        // If the master fails just after deleting a topic, a slave may not apply the deletion until it becomes master.
        // That slave may have accepted commits for the deleted topic meanwhile.
        self.slave_commits.lock().offsets.remove_topic(topic);
    }

    /// Replaces this table's offsets with those of `other`, which is left empty and must not be in use.
    pub(crate) fn replace_with(&self, other: &Self) {
        let mut incoming = std::mem::take(&mut *other.content.write());
        self.change(|content| std::mem::swap(content, &mut incoming));
    }

    /// Calls `work` with the commits that this broker has received as a slave. `log_end` is the current end of the
    /// commit log; if it has changed, the earlier commits are discarded first.
    pub(crate) fn with_slave_commits<R>(
        &self,
        log_end: i64,
        work: impl FnOnce(&mut Offsets) -> R,
    ) -> R {
        let mut commits = self.slave_commits.lock();
        if commits.log_end != log_end {
            let offsets = Offsets::default();
            *commits = SlaveCommits { log_end, offsets };
        }
        work(&mut commits.offsets)
    }

    /// Returns true at most once in `REFUSAL_LOG_INTERVAL_MS`, to limit the logging of refused new offsets.
    pub(crate) fn should_log_refusal(&self, now_ms: i64) -> bool {
        let refusal_logged_ms = self.refusal_logged_ms.load(Ordering::Relaxed);
        let should_log = now_ms.abs_diff(refusal_logged_ms) >= REFUSAL_LOG_INTERVAL_MS;
        if should_log {
            self.refusal_logged_ms.store(now_ms, Ordering::Relaxed);
        }
        should_log
    }

    /// A group's offsets in a topic, by queue id.
    pub fn queues(&self, group: &str, topic: &str) -> BTreeMap<i32, i64> {
        self.content
            .read()
            .all
            .get(group, topic)
            .cloned()
            .unwrap_or_default()
    }

    /// Calls `read` with a group's offsets in a topic, without copying them. Commits are blocked meanwhile.
    pub(crate) fn with_queues<R>(
        &self,
        group: &str,
        topic: &str,
        read: impl FnOnce(&QueueOffsets) -> R,
    ) -> Option<R> {
        self.content.read().all.get(group, topic).map(read)
    }

    pub(crate) fn has_offsets(&self, group: &str, topic: &str) -> bool {
        self.content
            .read()
            .all
            .get(group, topic)
            .is_some_and(|queues| !queues.is_empty())
    }

    /// Topics a group has offsets for.
    pub fn topics_of(&self, group: &str) -> Vec<String> {
        let content = self.content.read();
        let topics = content.all.groups.get(group);
        topics.map_or_else(Vec::new, |topics| topics.keys().cloned().collect())
    }

    /// Groups with offsets for a topic.
    pub fn groups_of(&self, topic: &str) -> Vec<String> {
        let content = self.content.read();
        let groups = content
            .all
            .groups
            .iter()
            .filter(|(_, topics)| topics.contains_key(topic))
            .filter(|(group, _)| ***group != *HANDLED_GROUP && ***group != *LETTER_MOVER_GROUP);
        groups.map(|(group, _)| group.to_string()).collect()
    }

    /// The offsets of some topics, in the form of the answer to `GET_ALL_CONSUMER_OFFSET`.
    pub(crate) fn to_wrapper_of(&self, topics: &BTreeSet<&str>) -> ConsumerOffsetWrapper {
        let content = self.content.read();
        let selected = content
            .all
            .iter()
            .filter(|(_, topic, _)| topics.contains(topic.as_str()));
        ConsumerOffsetWrapper {
            offset_table: selected
                .map(|(group, topic, queues)| {
                    (format!("{topic}{SEPARATOR}{group}"), queues.clone())
                })
                .collect(),
            ..Default::default()
        }
    }

    /// All offsets, by group and topic. The lock is held for one topic at a time, so that commits do not wait for the
    /// reader.
    pub(crate) fn all(&self) -> impl Iterator<Item = (Arc<str>, String, QueueOffsets)> {
        let groups: Vec<Arc<str>> = self.content.read().all.groups.keys().cloned().collect();
        groups.into_iter().flat_map(move |group| {
            self.topics_of(&group).into_iter().map(move |topic| {
                let queues = self.queues(&group, &topic);
                (group.clone(), topic, queues)
            })
        })
    }

    /// Calls `corrected` with each topic, queue id and offset, and commits the offset that it returns, if any. Returns
    /// the number of corrections.
    pub(crate) fn correct(&self, corrected: impl Fn(&str, i32, i64) -> Option<i64>) -> usize {
        let mut count = 0;
        let is_real_group = |group: &str| group != HANDLED_GROUP;
        for (group, topic, queues) in self.all().filter(|(group, ..)| is_real_group(group)) {
            for (queue_id, offset) in queues {
                if let Some(new_offset) = corrected(&topic, queue_id, offset) {
                    self.commit(&group, &topic, queue_id, new_offset);
                    count += 1;
                }
            }
        }
        count
    }

    /// The table as the body of `GET_ALL_CONSUMER_OFFSET` and of `consumerOffset.json`.
    pub fn to_wrapper(&self) -> ConsumerOffsetWrapper {
        let keyed = |(group, topic, queues)| (format!("{topic}{SEPARATOR}{group}"), queues);
        ConsumerOffsetWrapper {
            lmq_offset_table: None,
            offset_table: self.all().map(keyed).collect(),
        }
    }
}

/// A reserved group name. Its entries are not consumer offsets: they record which dead letters an operator has replayed
/// or discarded.
pub(crate) const HANDLED_GROUP: &str = "CID_RMQ_SYS_MINIMQ_HANDLED";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commits_on_a_slave_go_with_their_topic_or_group() {
        let table = OffsetTable::default();
        let log_end = 100;
        for (group, topic) in [("G", "Deleted"), ("Deleted", "T"), ("G", "T")] {
            table.with_slave_commits(log_end, |kept| kept.set(group, topic, 0, 5));
        }
        table.remove_topic("Deleted");
        table.remove("Deleted", None);
        let kept = table.with_slave_commits(log_end, std::mem::take);
        assert_eq!((kept.count(), kept.offset("G", "T", 0)), (1, Some(5)));
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "G is at None in queue 0 of T, but the journal would get Some(5)")]
    fn a_commit_that_outlives_its_position_does_not_reach_the_journal() {
        let table = OffsetTable::default();
        table.commit("G", "T", 0, 5);
        table.content.write().all.remove_topic("T");
        table.take_unwritten();
    }
}
