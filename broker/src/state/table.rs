//! A versioned table of named items, for topics and for consumer groups.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::sync::Arc;

use minimq_protocol::body::{BodyError, DataVersion};
use minimq_protocol::settings::attributes::AttributeError;

use crate::base::{HashMap, RwLock};

/// Maximum number of changes in the history. A reader that is further behind has to read the whole table.
const MAX_HISTORY: usize = 1024;

/// An item of a table: a topic or a group.
pub trait Item: Clone + Debug + Send + Sync + 'static {
    /// The key of the item.
    fn name(&self) -> &str;

    /// Parses a whole table from RocketMQ's JSON format.
    fn read(json: &[u8]) -> Result<(DataVersion, Entries<Self>), BodyError>;

    /// Removes the attributes that would be refused in an admin request. Returns an error for each.
    fn remove_unsupported(&mut self) -> Vec<AttributeError>;
}

pub(crate) type Entries<V> = BTreeMap<String, V>;

/// The table. Readers get immutable items, which later changes do not affect.
#[derive(Debug)]
pub struct Table<V: Item>(RwLock<Content<V>>);

#[derive(Debug)]
struct Content<V: Item> {
    items: HashMap<String, Arc<V>>,
    version: DataVersion,
    history: History,
}

/// The latest changes of a table. They have their own counter, because several changes can share one version of the
/// table.
#[derive(Debug, Default)]
struct History {
    change_count: u64,
    /// The names of the changed items, newest first.
    names: VecDeque<String>,
}

/// How far a reader has followed the changes of a table. The default is for a reader that has read nothing yet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ChangeCursor(Option<u64>);

impl History {
    fn record(&mut self, name: &str) {
        self.change_count += 1;
        self.names.truncate(MAX_HISTORY - 1);
        self.names.push_front(name.to_owned());
    }

    /// Counts a change without a name, so that every reader has to read the whole table.
    fn record_replacement(&mut self) {
        self.change_count += 1;
        self.names.clear();
    }

    /// `None` if the history does not reach back to `cursor`.
    fn names_since(&self, cursor: ChangeCursor) -> Option<Vec<String>> {
        let count = usize::try_from(self.change_count.checked_sub(cursor.0?)?).ok()?;
        (count <= self.names.len()).then(|| self.names.range(..count).cloned().collect())
    }
}

impl<V: Item> Default for Content<V> {
    fn default() -> Self {
        Self {
            items: HashMap::default(),
            version: DataVersion::default(),
            history: History::default(),
        }
    }
}

impl<V: Item> Default for Table<V> {
    fn default() -> Self {
        Self(RwLock::new(Content::default()))
    }
}

impl<V: Item> Table<V> {
    /// The item with this name.
    pub fn get(&self, name: &str) -> Option<Arc<V>> {
        self.0.read().items.get(name).cloned()
    }

    /// Calls `read` with an item, which is cheaper than `get`. `read` runs under the table's lock, and must take no
    /// other lock.
    pub(crate) fn with_entry<R>(&self, name: &str, read: impl FnOnce(&V) -> R) -> Option<R> {
        self.0.read().items.get(name).map(|item| read(item))
    }

    /// Whether an item has this name.
    pub fn contains(&self, name: &str) -> bool {
        self.0.read().items.contains_key(name)
    }

    /// The number of items.
    pub fn len(&self) -> usize {
        self.0.read().items.len()
    }

    /// Whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The version of the table.
    pub fn version(&self) -> DataVersion {
        self.0.read().version
    }

    /// All items with the version they belong to.
    pub fn snapshot(&self) -> (DataVersion, Vec<Arc<V>>) {
        let table = self.0.read();
        (table.version, table.items.values().cloned().collect())
    }

    /// The names of the items that satisfy `predicate`, which must take no lock.
    pub(crate) fn names_where(&self, predicate: impl Fn(&V) -> bool) -> Vec<String> {
        let table = self.0.read();
        let matching = table.items.iter().filter(|(_, entry)| predicate(entry));
        matching.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the names that a reader with a cache of the items has to look up again, and advances `cursor`.
    ///
    /// These are the items that were set or removed since `cursor`. If the history does not reach back that far,
    /// returns all names in the table, and also the `cached` names, whose items may have been removed.
    pub(crate) fn names_to_refresh<'c>(
        &self,
        cursor: &mut ChangeCursor,
        cached: impl Iterator<Item = &'c String>,
    ) -> BTreeSet<String> {
        let table = self.0.read();
        let changed = table.history.names_since(*cursor);
        *cursor = ChangeCursor(Some(table.history.change_count));
        drop(table);
        match changed {
            Some(names) => BTreeSet::from_iter(names),
            None => cached.cloned().chain(self.names_where(|_| true)).collect(),
        }
    }

    /// A copy of all items, by name.
    pub(crate) fn entries(&self) -> (DataVersion, Entries<V>) {
        let (version, items) = self.snapshot();
        let named = |item: Arc<V>| (item.name().to_owned(), (*item).clone());
        (version, items.into_iter().map(named).collect())
    }

    pub(crate) fn set(&self, version: DataVersion, item: Arc<V>) {
        let mut table = self.0.write();
        table.version = version;
        table.history.record(item.name());
        table.items.insert(item.name().to_owned(), item);
    }

    pub(crate) fn remove(&self, version: DataVersion, name: &str) {
        let mut table = self.0.write();
        table.version = version;
        table.history.record(name);
        table.items.remove(name);
    }

    pub(crate) fn set_version(&self, version: DataVersion) {
        self.0.write().version = version;
    }

    pub(crate) fn replace(&self, version: DataVersion, items: Entries<V>) {
        let shared = |(name, item)| (name, Arc::new(item));
        self.swap(&Self(RwLock::new(Content {
            items: items.into_iter().map(shared).collect(),
            version,
            history: History::default(),
        })));
    }

    pub(crate) fn swap(&self, other: &Self) {
        let mut content = std::mem::take(&mut *other.0.write());
        let mut table = self.0.write();
        // The history stays with this table, because the cursors of its readers refer to it.
        std::mem::swap(&mut table.items, &mut content.items);
        std::mem::swap(&mut table.version, &mut content.version);
        table.history.record_replacement();
        drop(table);
        *other.0.write() = content;
    }
}

#[cfg(test)]
mod tests {
    use minimq_protocol::body::TopicConfig;

    use super::*;

    #[test]
    fn a_reader_refreshes_only_the_changed_items_unless_it_has_missed_changes() {
        let (table, version) = (Table::<TopicConfig>::default(), DataVersion::default());
        let set = |name: &str| table.set(version, TopicConfig::new(name).into());
        let mut cursor = ChangeCursor::default();
        let cached = ["cached".to_owned()];
        let mut refresh = || Vec::from_iter(table.names_to_refresh(&mut cursor, cached.iter()));
        set("a");
        set("b");
        assert_eq!(refresh(), ["a", "b", "cached"]);
        assert!(refresh().is_empty());

        // Exactly `MAX_HISTORY` changes still fit into the history, but one more does not.
        table.remove(version, "b");
        (1..MAX_HISTORY).for_each(|_| set("c"));
        assert_eq!(refresh(), ["b", "c"]);
        (0..=MAX_HISTORY).for_each(|_| set("c"));
        assert_eq!(refresh(), ["a", "c", "cached"]);

        table.replace(version, Entries::new());
        set("d");
        assert_eq!(refresh(), ["cached", "d"]);
    }
}
