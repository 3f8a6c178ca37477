//! The table of pending messages. It also holds each group's consume mode, pull or POP, for RocketMQ consumers.
//!
//! Each `Step` is an idempotent update of one queue's state.

use std::collections::BTreeMap;
use std::sync::Arc;

use minimq_journal::{Change, Step};
use minimq_protocol::catalog::entries::ConsumeMode;

use super::in_flight_queue::InFlightQueue;
use super::offsets::OffsetTable;
use crate::base::{HashMap, RwLock, rank};

#[derive(Debug, Default)]
pub(crate) struct InFlightTopic {
    pub(crate) queues: BTreeMap<i32, InFlightQueue>,
    /// A random number that is replaced on every change, so that readers can detect changes. It is 0 only before the
    /// first change.
    pub(crate) version: u64,
}

type ByGroupAndTopic<T> = HashMap<Arc<str>, HashMap<Arc<str>, T>>;

#[derive(Debug, Default)]
struct TableContent {
    entries: ByGroupAndTopic<InFlightTopic>,
    pending: PendingCounts,
    /// `None` for pull mode. For POP mode, the *share*: each consumer also reads the queues of that many other members,
    /// or all queues if the share is 0.
    modes: ByGroupAndTopic<Option<i32>>,
}

/// Cached, because every receive request reads these totals.
#[derive(Debug, Default)]
struct PendingCounts {
    all: i64,
    by_group: HashMap<Arc<str>, i64>,
}

impl PendingCounts {
    fn add(&mut self, group: &str, delta: i64) {
        self.all += delta;
        match self.by_group.get_mut(group) {
            Some(count) => *count += delta,
            None => _ = self.by_group.insert(group.into(), delta),
        }
    }

    fn subtract_topic(&mut self, group: &str, entry: &InFlightTopic) {
        self.add(
            group,
            -entry
                .queues
                .values()
                .map(InFlightQueue::pending)
                .sum::<i64>(),
        );
        if self.by_group.get(group) == Some(&0) {
            self.by_group.remove(group);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct InFlightTable(RwLock<TableContent, { rank::TABLE }>);

impl InFlightTable {
    /// Applies steps to their queues, and sets the group's consumer offsets to the lowest unacknowledged offsets.
    pub(crate) fn apply(
        &self,
        offsets: &OffsetTable,
        (group, topic): (Arc<str>, Arc<str>),
        steps: Vec<(i32, Step)>,
    ) {
        let mut content = self.0.write();
        let entry = content
            .entries
            .entry(group.clone())
            .or_default()
            .entry(topic.clone())
            .or_default();
        let mut consumer_offsets: Vec<(i32, i64)> = Vec::new();
        let mut pending_delta = 0;
        for (queue_id, step) in steps {
            let queue = entry.queues.entry(queue_id).or_default();
            let before = queue.pending();
            queue.apply(step);
            pending_delta += queue.pending() - before;
            // Of consecutive steps for one queue, keep only the last resulting offset.
            consumer_offsets.pop_if(|(last, _)| *last == queue_id);
            consumer_offsets.push((queue_id, queue.consumer_offset()));
        }
        entry.version = fastrand::u64(1..);
        content.pending.add(&group, pending_delta);
        // Set the consumer offsets under the lock. Otherwise a reader could see one that differs from the queue's
        // lowest unacknowledged offset, and would conclude that the in-flight state is outdated.
        offsets.set_persisted(&group, &topic, &consumer_offsets);
    }

    /// Removes the in-flight state of `group` in `topic`. `None` stands for all groups or all topics.
    pub(crate) fn forget(&self, group: Option<&str>, topic: Option<&str>) {
        let TableContent {
            entries, pending, ..
        } = &mut *self.0.write();
        remove_matching(entries, group, topic, |group, entry| {
            pending.subtract_topic(group, &entry)
        });
    }

    pub(crate) fn forget_modes(&self, group: Option<&str>, topic: Option<&str>) {
        remove_matching(&mut self.0.write().modes, group, topic, |_, _| ());
    }

    pub(crate) fn set_mode(&self, group: Arc<str>, topic: Arc<str>, share: Option<i32>) {
        self.0
            .write()
            .modes
            .entry(group)
            .or_default()
            .insert(topic, share);
    }

    /// `None` if no mode was set, `Some(None)` for pull mode, and `Some(Some(share))` for POP mode.
    pub(crate) fn mode(&self, group: &str, topic: &str) -> Option<Option<i32>> {
        self.0.read().modes.get(group)?.get(topic).copied()
    }

    pub(crate) fn modes_of(&self, group: &str) -> BTreeMap<String, ConsumeMode> {
        let content = self.0.read();
        let modes = content.modes.get(group).into_iter().flatten();
        modes
            .map(|(topic, &share)| (topic.to_string(), ConsumeMode { share }))
            .collect()
    }

    pub(crate) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }

    /// Calls `read` with the group's state in the topic, which may be empty.
    pub(crate) fn with_topic<R>(
        &self,
        group: &str,
        topic: &str,
        read: impl FnOnce(&InFlightTopic) -> R,
    ) -> R {
        let content = self.0.read();
        let entry = content
            .entries
            .get(group)
            .and_then(|topics| topics.get(topic));
        read(entry.unwrap_or(&InFlightTopic::default()))
    }

    pub(crate) fn topics_of(&self, group: &str) -> Vec<Arc<str>> {
        let content = self.0.read();
        content
            .entries
            .get(group)
            .into_iter()
            .flat_map(HashMap::keys)
            .cloned()
            .collect()
    }

    /// Returns the numbers of pending messages as `(of this group, of all groups)`.
    pub(crate) fn pending(&self, group: &str) -> (i64, i64) {
        let pending = &self.0.read().pending;
        (
            pending.by_group.get(group).copied().unwrap_or(0),
            pending.all,
        )
    }

    /// The changes that rebuild this table, each with at most `max_steps` steps. Each item covers one group and topic,
    /// and has either their queues or their consume mode.
    pub(crate) fn snapshot_items(&self, max_steps: usize) -> impl Iterator<Item = Vec<Change>> {
        let content = self.0.read();
        let entries = group_topic_pairs(&content.entries)
            .into_iter()
            .map(move |(group, topic)| {
                self.with_topic(&group, &topic, |entry| {
                    let steps = entry
                        .queues
                        .iter()
                        .flat_map(|(id, queue)| queue.steps().map(|step| (*id, step)));
                    step_changes((&group, &topic), steps, max_steps).collect()
                })
            });
        let modes = group_topic_pairs(&content.modes)
            .into_iter()
            .filter_map(|(group, topic)| {
                let share = self.mode(&group, &topic)?;
                Some(vec![Change::Mode {
                    group,
                    topic,
                    share,
                }])
            });
        entries.chain(modes)
    }
}

fn group_topic_pairs<T>(all: &ByGroupAndTopic<T>) -> Vec<(Arc<str>, Arc<str>)> {
    let names = all.iter().flat_map(|(group, topics)| {
        topics
            .keys()
            .map(move |topic| (group.clone(), topic.clone()))
    });
    names.collect()
}

fn remove_matching<T>(
    all: &mut ByGroupAndTopic<T>,
    group: Option<&str>,
    topic: Option<&str>,
    mut on_removed: impl FnMut(&str, T),
) {
    // Returns whether other topics are left.
    let mut remove_in_group = |group: &str, topics: &mut HashMap<Arc<str>, T>| {
        match topic {
            Some(topic) => topics
                .remove(topic)
                .into_iter()
                .for_each(|value| on_removed(group, value)),
            None => topics
                .drain()
                .for_each(|(_, value)| on_removed(group, value)),
        }
        !topics.is_empty()
    };
    match group {
        Some(group) => {
            let has_others = all
                .get_mut(group)
                .is_some_and(|topics| remove_in_group(group, topics));
            if !has_others {
                all.remove(group);
            }
        }
        None => all.retain(|group, topics| remove_in_group(group, topics)),
    }
}

pub(crate) fn step_changes(
    (group, topic): (&Arc<str>, &Arc<str>),
    mut steps: impl Iterator<Item = (i32, Step)>,
    max_steps: usize,
) -> impl Iterator<Item = Change> {
    std::iter::from_fn(move || {
        let steps: Vec<_> = steps.by_ref().take(max_steps).collect();
        let group = group.clone();
        let topic = topic.clone();
        (!steps.is_empty()).then_some(Change::Received {
            group,
            topic,
            steps,
        })
    })
}

#[cfg(test)]
mod tests {
    use minimq_journal::PendingRun;

    use super::super::in_flight_queue::QUEUES_COUNTED;
    use super::*;

    /// Each waiting receive reads the pending counts twice a second, and a group has such a request for each topic.
    #[test]
    fn the_sums_of_a_group_with_many_topics_take_no_look_at_its_queues() {
        let table = InFlightTable::default();
        let offsets = OffsetTable::default();
        let run = PendingRun {
            len: 1,
            ..PendingRun::default()
        };
        for topic in 0..200 {
            for group in ["G", "H"] {
                let steps = (0..8).map(|id| (id, Step::AddPending(0, run))).collect();
                table.apply(&offsets, (group.into(), format!("T{topic}").into()), steps);
            }
        }
        table.forget(Some("G"), Some("T0"));
        assert!(QUEUES_COUNTED.take() > 0);
        // G has 199 topics left and H has 200, each with 8 queues of one pending message.
        assert_eq!(table.pending("G"), (199 * 8, 399 * 8));
        assert_eq!(QUEUES_COUNTED.get(), 0);
    }
}
