//! A table of named items. Each change is on disk before it is answered.
//!
//! Changes are made in memory, and their journal lines are collected. The first task that waits for a change writes all
//! collected lines. From time to time, and at every clean stop, the whole file is written and the journals are removed.
//! The file and its backup are then the same, so that the table can be built from either of them and the journals.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use minimq_common::atomic_file::{self, AtomicFileError};
use minimq_protocol::body::{BodyError, DataVersion};
use parking_lot::{Mutex, RwLock};

use super::file::SavedFile;
use super::journal::{Change, Journal, Kind};

/// Writing whole files takes at most this fraction of the time.
const REST: u32 = 20;

/// An item of a table: a topic or a group.
pub trait Item: Clone + Debug + Send + Sync + 'static {
    /// The file, below `config/`.
    const FILE: &'static str;

    /// The key of the item.
    fn name(&self) -> &str;

    /// Reads a table.
    fn read(json: &[u8]) -> Result<(DataVersion, BTreeMap<String, Self>), BodyError>;

    /// Writes a table: on one line, or as the file has it.
    fn write(version: DataVersion, items: BTreeMap<String, Self>, is_file: bool) -> Vec<u8>;
}

/// The table. A cheap clone: all are the same. An item found is a snapshot: it does not change in the reader's hands.
#[derive(Debug)]
pub struct SavedTable<V>(Arc<Shared<V>>);

impl<V> Clone for SavedTable<V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

#[derive(Debug)]
struct Shared<V> {
    table: RwLock<Table<V>>,
    /// Changes made so far, and how many of them are on the disk.
    made: AtomicU64,
    saved: AtomicU64,
    journal: Mutex<Journal>,
    /// Only one task at a time writes changes. It also writes those for which the others are waiting.
    turn: tokio::sync::Mutex<()>,
    whole: Mutex<Whole>,
}

#[derive(Debug)]
struct Table<V> {
    items: HashMap<String, Held<V>>,
    version: DataVersion,
    /// Lines for the journal.
    unsaved: Vec<u8>,
}

#[derive(Debug)]
struct Held<V> {
    item: Arc<V>,
    /// Number of the change that set it; 0: it was there at the start.
    change: u64,
}

/// The file.
#[derive(Debug)]
struct Whole {
    path: PathBuf,
    /// The version in the file. `None` before the first write.
    version: Option<DataVersion>,
    /// When it may be written again.
    next: Instant,
}

/// The table has as many items as it may.
#[derive(Debug, PartialEq, Eq)]
pub struct Full;

impl<V: Item> SavedTable<V> {
    /// Reads the files. The items `from_the_start` always exist.
    ///
    /// # Errors
    /// If the files cannot be read.
    pub fn open(
        root: &Path,
        from_the_start: impl IntoIterator<Item = V>,
        now_ms: i64,
    ) -> Result<Self, AtomicFileError> {
        let file = SavedFile::new(root, V::FILE);
        let mut items: BTreeMap<String, V> = from_the_start
            .into_iter()
            .map(|item| (item.name().to_owned(), item))
            .collect();
        let mut version = DataVersion {
            counter: 0,
            timestamp: now_ms,
        };
        let read = file.read(V::read)?;
        let mut follows = read.is_none();
        if let Some((saved, table)) = read {
            version = saved;
            items.extend(table);
        }
        let mut changes = 0;
        let journal = Journal::open(file.path().to_owned(), |change| {
            follows |= change.before == version;
            if !follows {
                return;
            }
            match V::read(change.json) {
                Ok((behind, set)) if change.kind == Kind::Set => {
                    items.extend(set);
                    version = behind;
                }
                Ok((behind, removed)) => {
                    for name in removed.keys() {
                        items.remove(name);
                    }
                    version = behind;
                }
                Err(error) => tracing::error!(%error, "a change of {} is not readable", V::FILE),
            }
            changes += 1;
        })?;
        if changes > 0 {
            tracing::info!("{changes} changes of {} come from its journal", V::FILE);
        }
        let held = |item| Held {
            item: Arc::new(item),
            change: 0,
        };
        Ok(Self(Arc::new(Shared {
            table: RwLock::new(Table {
                items: items.into_iter().map(|(k, v)| (k, held(v))).collect(),
                version,
                unsaved: Vec::new(),
            }),
            made: AtomicU64::new(0),
            saved: AtomicU64::new(0),
            journal: Mutex::new(journal),
            turn: tokio::sync::Mutex::new(()),
            whole: Mutex::new(Whole {
                path: file.path().to_owned(),
                version: None,
                next: Instant::now(),
            }),
        })))
    }

    /// An item.
    pub fn get(&self, name: &str) -> Option<Arc<V>> {
        let table = self.0.table.read();
        Some(table.items.get(name)?.item.clone())
    }

    /// Whether there is one of this name.
    pub fn contains(&self, name: &str) -> bool {
        self.0.table.read().items.contains_key(name)
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.0.table.read().items.len()
    }

    /// Whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The version of the table.
    pub fn version(&self) -> DataVersion {
        self.0.table.read().version
    }

    /// All items with the version they belong to.
    pub fn snapshot(&self) -> (DataVersion, Vec<Arc<V>>) {
        let table = self.0.table.read();
        let items = table.items.values().map(|held| held.item.clone());
        (table.version, items.collect())
    }

    /// The same, as files and answers have it.
    pub fn to_map(&self) -> (DataVersion, BTreeMap<String, V>) {
        let (version, items) = self.snapshot();
        let named = |item: Arc<V>| (item.name().to_owned(), (*item).clone());
        (version, items.into_iter().map(named).collect())
    }

    /// Adds an item unless one with its name exists. Returns the item in the table, and whether it is new.
    ///
    /// # Errors
    /// If the table has `limit` items or more.
    pub fn add(&self, item: V, limit: usize, now_ms: i64) -> Result<(Arc<V>, bool), Full> {
        let mut table = self.0.table.write();
        if let Some(known) = table.items.get(item.name()) {
            return Ok((known.item.clone(), false));
        }
        if table.items.len() >= limit {
            return Err(Full);
        }
        let item = Arc::new(item);
        self.apply(&mut table, Kind::Set, std::slice::from_ref(&item), now_ms);
        Ok((item, true))
    }

    /// Adds or replaces an item without a limit.
    pub fn put(&self, item: V, now_ms: i64) -> Arc<V> {
        let item = Arc::new(item);
        let mut table = self.0.table.write();
        self.apply(&mut table, Kind::Set, std::slice::from_ref(&item), now_ms);
        item
    }

    /// Removes an item; whether there was one.
    pub fn remove(&self, name: &str, now_ms: i64) -> bool {
        let mut table = self.0.table.write();
        let Some(item) = table.items.get(name).map(|held| held.item.clone()) else {
            return false;
        };
        self.apply(&mut table, Kind::Removed, &[item], now_ms);
        true
    }

    /// Replaces the items for which `change` returns another one. Returns whether there were any.
    pub fn change(&self, change: impl Fn(&V) -> Option<V>, now_ms: i64) -> bool {
        // The table is not locked while all items are checked.
        let (_, mut items) = self.snapshot();
        items.retain(|item| change(item).is_some());
        self.change_these(items.iter().map(|item| item.name()), change, now_ms)
    }

    /// As [`SavedTable::change`], of the items with these names.
    pub fn change_these<'n>(
        &self,
        names: impl Iterator<Item = &'n str>,
        change: impl Fn(&V) -> Option<V>,
        now_ms: i64,
    ) -> bool {
        let mut table = self.0.table.write();
        let changed: Vec<Arc<V>> = names
            .filter_map(|name| change(&table.items.get(name)?.item))
            .map(Arc::new)
            .collect();
        if !changed.is_empty() {
            self.apply(&mut table, Kind::Set, &changed, now_ms);
        }
        !changed.is_empty()
    }

    /// Becomes a copy of another broker's table, with its version. It is on the disk after [`SavedTable::save`]; until then a
    /// start finds the old one.
    pub fn replace(&self, version: DataVersion, items: BTreeMap<String, V>) {
        let held = |(name, item)| {
            let item = Arc::new(item);
            (name, Held { item, change: 0 })
        };
        let items = items.into_iter().map(held).collect();
        let mut table = self.0.table.write();
        (table.version, table.items) = (version, items);
    }

    /// The table counts as changed although no item is.
    pub fn next_version(&self, now_ms: i64) {
        self.apply(&mut self.0.table.write(), Kind::Set, &[], now_ms);
    }

    /// Changes the table under its lock, so that the journal has the changes in the same order.
    fn apply(&self, table: &mut Table<V>, kind: Kind, items: &[Arc<V>], now_ms: i64) {
        let before = table.version;
        table.version = before.next(now_ms);
        let named = |item: &Arc<V>| (item.name().to_owned(), (**item).clone());
        let json = V::write(table.version, items.iter().map(named).collect(), false);
        let json = &json;
        Change { before, kind, json }.write(&mut table.unsaved);
        let change = self.0.made.fetch_add(1, Ordering::AcqRel) + 1;
        for item in items {
            match kind {
                Kind::Set => {
                    let item = item.clone();
                    let name = item.name().to_owned();
                    table.items.insert(name, Held { item, change });
                }
                Kind::Removed => _ = table.items.remove(item.name()),
            }
        }
    }

    /// Whether the present state of these items is on disk. Costs only two atomic reads if everything is saved.
    pub fn is_saved<'n>(&self, names: impl IntoIterator<Item = &'n str>) -> bool {
        let saved = self.0.saved.load(Ordering::Acquire);
        if saved == self.0.made.load(Ordering::Acquire) {
            return true;
        }
        let table = self.0.table.read();
        let is_saved = |name| match table.items.get(name) {
            Some(held) => held.change <= saved,
            None => true,
        };
        names.into_iter().all(is_saved)
    }

    /// Returns when all changes so far are on the disk, without keeping the runtime's threads from their work.
    ///
    /// # Errors
    /// They cannot be written; they are written with the next ones.
    pub async fn saved(&self) -> Result<(), AtomicFileError> {
        let made = self.0.made.load(Ordering::Acquire);
        let is_saved = || self.0.saved.load(Ordering::Acquire) >= made;
        if is_saved() {
            return Ok(());
        }
        let _turn = self.0.turn.lock().await;
        if is_saved() {
            return Ok(());
        }
        let table = self.clone();
        match tokio::task::spawn_blocking(move || table.save_changes()).await {
            Ok(saved) => saved,
            Err(ended) => Err(AtomicFileError::Io {
                step: "save",
                path: V::FILE.into(),
                source: std::io::Error::other(ended),
            }),
        }
    }

    /// Writes all changes so far to the journal. Blocks until they are on the disk.
    ///
    /// # Errors
    /// As [`SavedTable::saved`].
    pub fn save_changes(&self) -> Result<(), AtomicFileError> {
        let mut journal = self.0.journal.lock();
        let (lines, made) = {
            let mut table = self.0.table.write();
            let lines = std::mem::take(&mut table.unsaved);
            (lines, self.0.made.load(Ordering::Acquire))
        };
        if lines.is_empty() {
            return Ok(());
        }
        if let Err(error) = journal.append(&lines) {
            self.0.table.write().unsaved.splice(0..0, lines);
            return Err(error);
        }
        self.0.saved.store(made, Ordering::Release);
        Ok(())
    }

    /// Writes the file unless it already has the present state. An error is logged.
    pub fn save(&self) {
        log(self.save_whole(&mut self.0.whole.lock()));
    }

    /// As [`SavedTable::save`], unless recent saves took too much time.
    pub fn save_in_time(&self) {
        let mut whole = self.0.whole.lock();
        if Instant::now() >= whole.next {
            log(self.save_whole(&mut whole));
        }
    }

    fn save_whole(&self, whole: &mut Whole) -> Result<(), AtomicFileError> {
        if whole.version == Some(self.version()) {
            return Ok(());
        }
        let begun = Instant::now();
        // Writes the collected lines first, so that they are not repeated in the next journal.
        self.save_changes()?;
        // Later changes go to the next journal, which is kept. So changes need not wait for the file.
        let next = self.0.journal.lock().begin_next();
        let (version, items) = self.to_map();
        let content = V::write(version, items, true);
        atomic_file::write_with_backup(&whole.path, &content)?;
        // The content before it becomes the backup, but the journals that lead from there are about to go.
        atomic_file::write_with_backup(&whole.path, &content)?;
        whole.next = begun + begun.elapsed() * REST;
        self.0.journal.lock().remove_before(next)?;
        whole.version = Some(version);
        Ok(())
    }
}

fn log(saved: Result<(), AtomicFileError>) {
    if let Err(error) = saved {
        tracing::error!(%error, "cannot save");
    }
}

#[cfg(test)]
mod tests;
