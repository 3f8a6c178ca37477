//! The table group → topic → queue → offset, and its file, `consumerOffset.json`.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use minimq_common::atomic_file::AtomicFileError;
use minimq_protocol::body::ConsumerOffsetWrapper;
use minimq_protocol::json::Flavour;
use parking_lot::RwLock;

use crate::saved::SavedFile;

/// Between topic and group in the file's keys.
const SEPARATOR: char = '@';

type Queues = BTreeMap<i32, i64>;

/// Offsets of all groups.
#[derive(Debug)]
pub struct OffsetTable {
    groups: RwLock<Groups>,
    file: SavedFile,
    /// When a refused offset was last logged, ms since 1970.
    told_ms: AtomicI64,
}

/// Minimum interval between log entries about refused offsets, ms.
const TELL_EVERY_MS: u64 = 60_000;

#[derive(Debug, Default)]
struct Groups {
    by_name: HashMap<Arc<str>, HashMap<String, Queues>>,
    /// Offsets of all of them together.
    count: usize,
}

impl Groups {
    fn queues(&mut self, group: &str, topic: &str) -> Option<&mut Queues> {
        self.by_name.get_mut(group)?.get_mut(topic)
    }

    fn replace(&mut self, group: &str, topic: &str, queues: Queues) {
        self.count += queues.len();
        let topics = match self.by_name.get_mut(group) {
            Some(topics) => topics,
            None => self.by_name.entry(group.into()).or_default(),
        };
        let before = topics.insert(topic.to_owned(), queues);
        self.count -= before.map_or(0, |before| before.len());
    }

    fn of(table: ConsumerOffsetWrapper) -> Self {
        let mut groups = Self::default();
        for (key, queues) in table.offset_table {
            match key.split_once(SEPARATOR) {
                Some((topic, group)) => groups.replace(group, topic, queues),
                None => tracing::warn!(
                    key,
                    "an entry of a table of offsets is no topic@group, dropped"
                ),
            }
        }
        groups
    }
}

impl OffsetTable {
    /// What `consumerOffset.json` holds.
    pub fn load(root: &Path) -> Result<Self, AtomicFileError> {
        let file = SavedFile::new(root, "consumerOffset.json");
        let saved = file.read(ConsumerOffsetWrapper::from_json)?;
        Ok(Self {
            groups: RwLock::new(saved.map(Groups::of).unwrap_or_default()),
            file,
            told_ms: AtomicI64::new(0),
        })
    }

    /// How many offsets there are.
    pub fn len(&self) -> usize {
        self.groups.read().count
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A group's offset of a queue.
    pub fn get(&self, group: &str, topic: &str, queue_id: i32) -> Option<i64> {
        let groups = self.groups.read();
        groups
            .by_name
            .get(group)?
            .get(topic)?
            .get(&queue_id)
            .copied()
    }

    /// Sets a group's offset in a queue, forwards or backwards.
    pub fn commit(&self, group: &str, topic: &str, queue_id: i32, offset: i64) {
        if self.update(group, topic, queue_id, offset) {
            return;
        }
        let mut groups = self.groups.write();
        match groups.queues(group, topic) {
            Some(queues) => {
                let new = queues.insert(queue_id, offset).is_none();
                groups.count += usize::from(new);
            }
            None => groups.replace(group, topic, Queues::from([(queue_id, offset)])),
        }
    }

    /// Sets a group's offset of a queue if it has one; whether it had.
    pub fn update(&self, group: &str, topic: &str, queue_id: i32, offset: i64) -> bool {
        let mut groups = self.groups.write();
        let queues = groups.queues(group, topic);
        let Some(known) = queues.and_then(|queues| queues.get_mut(&queue_id)) else {
            return false;
        };
        let before = std::mem::replace(known, offset);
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
        true
    }

    /// Whether a refused offset should be logged now. If so, later ones are not logged for a while.
    pub(super) fn tells_refusal(&self, now_ms: i64) -> bool {
        let told_ms = self.told_ms.load(Ordering::Relaxed);
        let tells = now_ms.abs_diff(told_ms) >= TELL_EVERY_MS;
        if tells {
            self.told_ms.store(now_ms, Ordering::Relaxed);
        }
        tells
    }

    /// All queues of a topic a group has offsets for.
    pub fn queues(&self, group: &str, topic: &str) -> BTreeMap<i32, i64> {
        self.groups
            .read()
            .by_name
            .get(group)
            .and_then(|topics| topics.get(topic))
            .cloned()
            .unwrap_or_default()
    }

    /// Topics a group has offsets for.
    pub fn topics_of(&self, group: &str) -> Vec<String> {
        self.groups
            .read()
            .by_name
            .get(group)
            .map(|topics| topics.keys().cloned().collect())
            .unwrap_or_default()
    }

    /// Groups with offsets for a topic.
    pub fn groups_of(&self, topic: &str) -> Vec<String> {
        let groups = self.groups.read();
        groups
            .by_name
            .iter()
            .filter(|(_, topics)| topics.contains_key(topic))
            .map(|(group, _)| group.to_string())
            .collect()
    }

    /// Replaces a group's offsets of a topic.
    pub fn replace(&self, group: &str, topic: &str, queues: BTreeMap<i32, i64>) {
        self.groups.write().replace(group, topic, queues);
    }

    /// Forgets a group.
    pub fn remove_group(&self, group: &str) -> bool {
        let mut groups = self.groups.write();
        let removed = groups.by_name.remove(group);
        let count = |topics: &HashMap<_, Queues>| topics.values().map(Queues::len).sum::<usize>();
        groups.count -= removed.as_ref().map_or(0, count);
        removed.is_some()
    }

    /// Forgets all groups' offsets of a topic.
    pub fn remove_topic(&self, topic: &str) {
        let mut groups = self.groups.write();
        let mut count = 0;
        groups.by_name.retain(|_, topics| {
            count += topics.remove(topic).map_or(0, |queues| queues.len());
            !topics.is_empty()
        });
        groups.count -= count;
    }

    /// Becomes a copy of another broker's table.
    pub(crate) fn replace_all(&self, table: ConsumerOffsetWrapper) {
        let groups = Groups::of(table);
        *self.groups.write() = groups;
    }

    /// Reduces offsets beyond the end of their queue to that end. Returns how many.
    pub(crate) fn lower_to_ends(&self, end: impl Fn(&str, i32) -> i64) -> usize {
        let mut lowered = 0;
        for (key, queues) in self.to_wrapper().offset_table {
            let Some((topic, group)) = key.split_once(SEPARATOR) else {
                continue;
            };
            for (queue_id, offset) in queues {
                let end = end(topic, queue_id);
                if offset > end {
                    self.commit(group, topic, queue_id, end);
                    lowered += 1;
                }
            }
        }
        lowered
    }

    /// The table as body of 43 and of the file.
    pub fn to_wrapper(&self) -> ConsumerOffsetWrapper {
        let mut offset_table = BTreeMap::new();
        // The lock is held for one group at a time: commits do not wait until all are copied.
        let groups: Vec<Arc<str>> = self.groups.read().by_name.keys().cloned().collect();
        for group in groups {
            let table = self.groups.read();
            for (topic, queues) in table.by_name.get(&group).into_iter().flatten() {
                offset_table.insert(format!("{topic}{SEPARATOR}{group}"), queues.clone());
            }
        }
        ConsumerOffsetWrapper {
            lmq_offset_table: None,
            offset_table,
        }
    }

    /// Writes the file if its content changed.
    pub fn save(&self) {
        self.file
            .write_or_log(|| self.to_wrapper().to_json_pretty(Flavour::Fastjson));
    }
}
