//! A versioned in-memory table of named items, used for the broker's topics and for its consumer groups. Each entry has
//! an item, with the settings of RocketMQ 4.x, and its *extras*, the settings that 5.x adds. Changes reach the table
//! only through the journal (the metadata records in the commit log).

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use minimq_protocol::body::{BodyError, DataVersion, Extended};
use minimq_protocol::internal::attributes::AttributeError;

use crate::base::{HashMap, RwLock};

/// An item of a table: a topic or a group.
pub trait Item: Clone + Debug + Send + Sync + 'static {
    /// The settings that RocketMQ 5.x adds to the item, such as attributes.
    type Extras: Clone + Debug + Default + Send + Sync;

    /// The key of the item.
    fn name(&self) -> &str;

    /// Parses a whole table from RocketMQ's JSON format.
    fn read(json: &[u8]) -> Result<(DataVersion, Entries<Self>), BodyError>;

    /// Removes the attributes that an admin request would be refused for. Returns an error for each.
    fn remove_unsupported(extras: &mut Self::Extras) -> Vec<AttributeError>;
}

/// An item with its extras.
pub(crate) type Entry<V> = Extended<V, <V as Item>::Extras>;
/// Entries by name.
pub(crate) type Entries<V> = BTreeMap<String, Entry<V>>;

/// The table. Readers get immutable items, which later changes do not affect.
#[derive(Debug)]
pub struct Table<V: Item>(RwLock<Content<V>>);

#[derive(Debug)]
struct Content<V: Item> {
    items: HashMap<String, Entry<V>>,
    version: DataVersion,
}

impl<V: Item> Default for Table<V> {
    fn default() -> Self {
        Self(RwLock::new(Content {
            items: HashMap::default(),
            version: DataVersion::default(),
        }))
    }
}

impl<V: Item> Table<V> {
    /// The item with this name.
    pub fn get(&self, name: &str) -> Option<Arc<V>> {
        Some(self.0.read().items.get(name)?.base.clone())
    }

    /// An item with its extras.
    pub(crate) fn entry(&self, name: &str) -> Option<Entry<V>> {
        self.0.read().items.get(name).cloned()
    }

    /// The sorted names of the items whose extras satisfy `predicate`.
    pub(crate) fn names_by_extras(&self, predicate: impl Fn(&V::Extras) -> bool) -> Vec<String> {
        let mut names = self.names_where(|entry| predicate(&entry.extras));
        names.sort();
        names
    }

    /// Calls `read` with an entry, without cloning it. `read` runs under the table's lock, and must take no other lock.
    pub(crate) fn with_entry<R>(&self, name: &str, read: impl FnOnce(&Entry<V>) -> R) -> Option<R> {
        self.0.read().items.get(name).map(read)
    }

    /// Combines a changed item with the extras that the table currently has for it.
    pub(crate) fn with_current_extras(&self, item: V) -> Entry<V> {
        let extras = self
            .entry(item.name())
            .map(|known| known.extras)
            .unwrap_or_default();
        Extended {
            base: Arc::new(item),
            extras,
        }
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
        (
            table.version,
            table
                .items
                .values()
                .map(|entry| entry.base.clone())
                .collect(),
        )
    }

    /// The table's version, and all entries sorted by name.
    pub(crate) fn entries(&self) -> (DataVersion, Entries<V>) {
        let (version, items) = {
            let table = self.0.read();
            (table.version, table.items.clone())
        };
        (version, items.into_iter().collect())
    }

    /// The names of the items that satisfy `predicate`, which must take no lock.
    pub(crate) fn names_where(&self, predicate: impl Fn(&Entry<V>) -> bool) -> Vec<String> {
        let table = self.0.read();
        let matching = table.items.iter().filter(|(_, entry)| predicate(entry));
        matching.map(|(name, _)| name.clone()).collect()
    }

    /// All items by name.
    pub fn to_map(&self) -> (DataVersion, BTreeMap<String, V>) {
        let (version, items) = self.snapshot();
        let named = |item: Arc<V>| (item.name().to_owned(), (*item).clone());
        (version, items.into_iter().map(named).collect())
    }

    /// Adds or replaces an item.
    pub(crate) fn set(&self, version: DataVersion, item: Entry<V>) {
        let mut table = self.0.write();
        table.version = version;
        table.items.insert(item.name().to_owned(), item);
    }

    pub(crate) fn remove(&self, version: DataVersion, name: &str) {
        let mut table = self.0.write();
        table.version = version;
        table.items.remove(name);
    }

    pub(crate) fn set_version(&self, version: DataVersion) {
        self.0.write().version = version;
    }

    /// Replaces the whole content, with that of a file or of another broker's table.
    pub(crate) fn replace(&self, version: DataVersion, items: Entries<V>) {
        let items = items.into_iter().collect();
        self.swap(&Self(RwLock::new(Content { items, version })));
    }

    /// Exchanges the content with that of a table that nobody else uses.
    pub(crate) fn swap(&self, other: &Self) {
        self.0.swap(&other.0);
    }
}
