//! The key index of a store: the sequence of its files.
//!
//! Only one thread at a time may add records ([`Index::put`]), in log order. Any thread may query.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use minimq_protocol::message::hash::index_key_hash;
use minimq_protocol::time_zone;
use parking_lot::{Mutex, RwLock};

use super::check::is_data_loss;
use super::file::{IndexFile, QueryLimits};
use super::key::{Key, KeyPosition};
use super::layout::{Geometry, Header};
use crate::config::StoreConfig;
use crate::dispatch_record::DispatchRecord;
use crate::error::StoreError;
use crate::io::Disk;

/// Result of a query. It may contain false positives, because only the hashes of the keys are compared.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Found {
    /// Offsets of the records in the log. Newest first, if they are all in one file.
    pub physical_offsets: Vec<i64>,
    /// Store time of the newest record in the index.
    pub last_update_timestamp: i64,
    /// Log offset of the newest record in the index.
    pub last_update_physical: i64,
}

#[derive(Debug)]
pub struct Index {
    folder: PathBuf,
    geometry: Geometry,
    disk: Arc<dyn Disk>,
    /// Oldest first.
    pub(super) files: RwLock<Vec<Arc<IndexFile>>>,
    /// The position of the next key to index. After a crash, the last record may have only some of its keys in the
    /// index.
    next: Mutex<KeyPosition>,
}

impl Index {
    /// An index without files. Does not access the disk.
    pub fn new(config: &StoreConfig, disk: Arc<dyn Disk>) -> Self {
        Self {
            folder: config.store_path_root_dir.join("index"),
            geometry: Geometry {
                slots: config.max_hash_slot_num.max(1),
                entries: config.max_index_num.max(2),
            },
            disk,
            files: RwLock::default(),
            next: Mutex::default(),
        }
    }

    /// Loads the files from disk. `flushed_timestamp` is the store time up to which the index is on disk, according to
    /// the checkpoint. After an unclean stop, the files with newer records are dropped, and their records must be added
    /// again.
    pub fn load(&self, was_clean_shutdown: bool, flushed_timestamp: i64) -> Result<(), StoreError> {
        let entries = self
            .disk
            .list(&self.folder)
            .map_err(|e| StoreError::io(&self.folder, "list", e))?;
        let mut paths = Vec::new();
        for entry in entries {
            let path = self.folder.join(&entry.name);
            if entry.is_folder
                || entry.name.is_empty()
                || !entry.name.bytes().all(|b| b.is_ascii_digit())
            {
                tracing::warn!(path = %path.display(), "not an index file, left alone");
                continue;
            }
            paths.push(path);
        }
        match self.load_files(&paths, was_clean_shutdown, flushed_timestamp) {
            Err(error) if is_data_loss(&error) => {
                tracing::warn!(%error, "the index cannot be read: built again from the log");
                self.files.write().clear();
                paths.iter().try_for_each(|path| self.delete(path))
            }
            loaded => loaded,
        }
    }

    fn load_files(
        &self,
        paths: &[PathBuf],
        was_clean_shutdown: bool,
        flushed_timestamp: i64,
    ) -> Result<(), StoreError> {
        let open = |path: &PathBuf| {
            IndexFile::open(path.clone(), self.geometry, Arc::clone(&self.disk)).map(Arc::new)
        };
        *self.files.write() = paths.iter().map(open).collect::<Result<_, _>>()?;
        if !was_clean_shutdown {
            self.drop_from(|header| header.end_timestamp > flushed_timestamp)?;
            if let Some(last) = self.last()
                && !last.rebuild_slots()?
            {
                tracing::warn!(path = %last.path().display(), "damaged index file, built again from the log");
                self.delete_last()?;
            }
        }
        let files = self.files.read().clone();
        for (at, file) in files.iter().enumerate() {
            // After an unclean stop, the last file's slots on disk are stale, because they were rebuilt only in memory.
            let is_rebuilt = !was_clean_shutdown && at + 1 == files.len();
            let with_slots = !is_rebuilt;
            if !file.fits_geometry(with_slots)? {
                tracing::warn!(
                    path = %file.path().display(),
                    "the index file was made with another maxHashSlotNum: built again from the log"
                );
                (at..files.len()).try_for_each(|_| self.delete_last())?;
                break;
            }
        }
        self.recover_next_position()
    }

    /// Drops the files that contain records at or after `physical`, the new end of the log.
    pub fn truncate(&self, physical: i64) -> Result<(), StoreError> {
        self.drop_from(|header| header.end_physical >= physical)?;
        self.recover_next_position()
    }

    /// Drops the file that should have the keys of the record at `physical`, and all later ones.
    pub(crate) fn drop_damaged(&self, physical: i64) -> Result<(), StoreError> {
        // Files are filled in order, so a file that is not full is either the last one or has a damaged header. Drop
        // such a file and all later ones, whatever offsets its header claims.
        self.drop_from(|header| {
            header.end_physical >= physical || header.next_entry < self.geometry.entries
        })?;
        self.recover_next_position()
    }

    /// Deletes the first file for which `should_drop` is true, and all later ones.
    fn drop_from(&self, should_drop: impl Fn(&Header) -> bool) -> Result<(), StoreError> {
        let keep = self
            .files
            .read()
            .iter()
            .take_while(|f| !should_drop(&f.header()))
            .count();
        while self.files.read().len() > keep {
            self.delete_last()?;
        }
        Ok(())
    }

    fn delete_last(&self) -> Result<(), StoreError> {
        match self.files.write().pop() {
            Some(file) => self.delete(file.path()),
            None => Ok(()),
        }
    }

    fn delete(&self, path: &Path) -> Result<(), StoreError> {
        self.disk
            .remove_file(path)
            .map_err(|e| StoreError::io(path, "delete", e))
    }

    /// Sets `next` to the position after the last indexed key. The keys of one record may span several files.
    fn recover_next_position(&self) -> Result<(), StoreError> {
        let mut next = KeyPosition::default();
        if let Some(last) = self.last() {
            next.log_offset = last.header().end_physical;
            for file in self.files.read().iter().rev() {
                let in_file = file.count_trailing_entries_of(next.log_offset)?;
                next.index_in_record += in_file;
                // If this file also has entries of an earlier record, older files have no keys of the last record.
                // Entries are numbered from 1.
                if in_file + 1 < file.header().next_entry {
                    break;
                }
            }
        }
        *self.next.lock() = next;
        Ok(())
    }

    fn last(&self) -> Option<Arc<IndexFile>> {
        self.files.read().last().map(Arc::clone)
    }

    /// The log offset from which records must be added to the index; 0 without files.
    pub fn needed_from(&self) -> i64 {
        self.last().map_or(0, |last| last.header().end_physical)
    }

    /// Adds the keys of a record. Records that are already in the index are ignored. After an error the call may be
    /// repeated.
    ///
    /// # Errors
    /// When the disk fails, or is full.
    pub fn put(&self, record: &DispatchRecord<'_>) -> Result<(), StoreError> {
        let mut keys = Vec::new();
        Key::collect(record, &mut keys);
        self.put_keys(&keys)
    }

    /// As [`Index::put`], for the keys of many records. It is faster, because it takes the locks once and the CPU can
    /// fetch several slots from memory in parallel.
    pub(crate) fn put_keys(&self, keys: &[Key]) -> Result<(), StoreError> {
        let mut file = match self.last() {
            Some(file) => file,
            None => self.add_file()?,
        };
        let mut next = self.next.lock();
        // `IndexFile::put` returns false if the file fills up before all keys are added.
        while !file.put(keys, &mut next)? {
            file.flush()?;
            file = self.add_file()?;
        }
        Ok(())
    }

    /// Writes the buffered entries to the file, without syncing it.
    ///
    /// # Errors
    /// When the disk fails, or is full.
    pub fn write_out(&self) -> Result<(), StoreError> {
        self.last().map_or(Ok(()), |last| last.write_entries())
    }

    /// Writes and syncs the index. Returns the store time of the newest record on disk, for the checkpoint, or `None`
    /// if there is no file.
    pub fn flush(&self) -> Result<Option<i64>, StoreError> {
        let Some(last) = self.last() else {
            return Ok(None);
        };
        let timestamp = last.flush()?;
        self.disk
            .sync_folder(&self.folder)
            .map_err(|e| StoreError::io(&self.folder, "flush", e))?;
        Ok(Some(timestamp))
    }

    fn add_file(&self) -> Result<Arc<IndexFile>, StoreError> {
        self.disk
            .create_folder(&self.folder)
            .map_err(|e| StoreError::io(&self.folder, "create", e))?;
        let header = match self.last().map(|last| last.header()) {
            Some(last) => Header::following(last.end_timestamp, last.end_physical),
            None => Header::following(0, 0),
        };
        let path = self.unused_name();
        let file = Arc::new(IndexFile::create(
            path,
            self.geometry,
            Arc::clone(&self.disk),
            header,
        )?);
        self.files.write().push(Arc::clone(&file));
        Ok(file)
    }

    /// The path for a new file. Its name is the local time as `yyyyMMddHHmmssSSS`, or the newest file's name plus 1 if
    /// that is larger.
    fn unused_name(&self) -> PathBuf {
        let now = Timestamp::now().to_zoned(time_zone::local());
        let now = now.strftime("%Y%m%d%H%M%S%3f").to_string();
        let newest = self
            .last()
            .and_then(|f| f.path().file_name()?.to_str()?.parse::<u64>().ok());
        let number = now
            .parse::<u64>()
            .unwrap_or(0)
            .max(newest.map_or(0, |n| n + 1));
        self.folder.join(format!("{number:017}"))
    }

    /// The newest `max` records of a topic that have a key with the same hash as `key`. Their store time must be
    /// between `begin` and `end`, to the second.
    pub fn query(
        &self,
        topic: &str,
        key: &str,
        max: usize,
        begin: i64,
        end: i64,
    ) -> Result<Found, StoreError> {
        let files = self.files.read().clone();
        let key_hash = index_key_hash(topic, key);
        let limits = QueryLimits { begin, end, max };
        let mut found = Found::default();
        if let Some(newest) = files.last().map(|f| f.header()) {
            found.last_update_timestamp = newest.end_timestamp;
            found.last_update_physical = newest.end_physical;
        }
        for file in files.iter().rev() {
            let header = file.header();
            if begin <= header.end_timestamp && end >= header.begin_timestamp {
                file.select(key_hash, &limits, &mut found.physical_offsets)?;
            }
            if header.begin_timestamp < begin || found.physical_offsets.len() >= max {
                break;
            }
        }
        Ok(found)
    }

    /// Deletes the files that only contain records below `log_min`, but never the last file. Returns how many.
    pub fn clean(&self, log_min: i64) -> Result<usize, StoreError> {
        let expired: Vec<_> = {
            let mut files = self.files.write();
            let max_deletable = files.len().saturating_sub(1);
            let expired = files
                .iter()
                .take(max_deletable)
                .take_while(|f| f.header().end_physical < log_min)
                .count();
            files.drain(..expired).collect()
        };
        expired
            .iter()
            .try_for_each(|file| self.delete(file.path()))?;
        Ok(expired.len())
    }
}
