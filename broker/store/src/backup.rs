//! The store's part in backup and restore. A backup is a range of the commit log and a queue list, from which a
//! restored store rebuilds its queues and index when it is first opened.

use std::fmt::Write as _;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::checkpoint::CheckpointContent;
use crate::commit_log::folders::{base_of, file_name};
use crate::error::StoreError;
use crate::io::{Disk, DiskFile, RealDisk};
use crate::small_file::replace_file;
use crate::store::Store;

pub use crate::log_store::unfinished_restore::UNFINISHED_LOG;

/// A marker file in a restored store. A broker that finds it treats its archive as read-only, because the original
/// broker may still use that archive.
pub const RESTORED: &str = "restored";

/// A marker file in a restored store. A broker that finds it stops following its cluster's catalog, because deletions
/// recorded there would undo the restore. Nor does it give up any of its log to a master.
pub const LEAVE_CATALOG: &str = "leave-catalog";

/// The queue list for a backup that starts at log offset `first`, in the format of the file `queues`. It has what
/// cannot be derived from the log, in two kinds of tab-separated lines:
///
/// - `TOPIC QUEUE_ID OFFSET`: the queue begins at this queue offset.
/// - `TOPIC deleted OFFSET`: the topic's messages below this log offset are deleted.
pub fn catalogue(store: &Store, first: i64) -> String {
    let mut text = String::new();
    for queue in store.queues().all() {
        // If all of the queue's messages lie before the backup, the queue begins at its end. `stored_min` may still be
        // lower, because retention raises it only some time after deleting the messages.
        let begin = if queue.physical_end() <= first {
            queue.max_offset()
        } else {
            queue.stored_min()
        };
        if begin > 0 {
            let _ = writeln!(text, "{}\t{}\t{begin}", queue.topic(), queue.queue_id());
        }
    }
    for (topic, below) in store.queues().deleted_topics() {
        let _ = writeln!(text, "{topic}\tdeleted\t{below}");
    }
    text
}

/// Filters the queue list `text` for a log that ends at `end`: drops the topic deletions after `end`, and keeps the
/// queues' start offsets only if `with_queues` is set.
///
/// A backup is made in several runs, each with its own queue list. A restore joins two of these lists. It sets
/// `with_queues` for the list of the run in which the restored log starts, but not for the list of the last run.
pub fn catalogue_until(text: &str, end: i64, with_queues: bool) -> String {
    let is_included = |line: &&str| match line.split_once("\tdeleted\t") {
        Some((_, below)) => below.parse().is_ok_and(|below: i64| below <= end),
        None => with_queues,
    };
    text.lines()
        .filter(is_included)
        .flat_map(|line| [line, "\n"])
        .collect()
}

/// Writes a restored store: call `begin`, then `write` for each piece of the log in order, and then `finish`. A restore
/// to a point in time passes an earlier end to `finish`, which discards what was written beyond it.
///
/// Until [`Restoring::finish`], the log's folder has a temporary name, so that no broker opens an incomplete log.
#[derive(Debug)]
pub struct Restoring {
    root: PathBuf,
    file_size: i64,
    /// The log offsets at which the files written so far start.
    file_bases: Vec<i64>,
    last_file: Option<Arc<dyn DiskFile>>,
}

fn map_write_error<T>(path: &Path, result: io::Result<T>) -> Result<T, StoreError> {
    result.map_err(|error| StoreError::io(path, "write", error))
}

impl Restoring {
    /// Starts a restore in an empty folder, for a log that starts at `first` and ends at `end` or before.
    pub fn begin(
        root: &Path,
        file_size: i64,
        (first, end): (i64, i64),
    ) -> Result<Self, StoreError> {
        let restoring = Self {
            root: root.to_owned(),
            file_size,
            file_bases: Vec::new(),
            last_file: None,
        };
        map_write_error(
            root,
            RealDisk.create_private_folder(&restoring.log_folder()),
        )?;
        restoring.write_checkpoint(first, end)?;
        // The file `abort` marks an unclean stop, so recovery will scan the whole log.
        replace_file(&RealDisk, &root.join("abort"), b"")?;
        Ok(restoring)
    }

    /// Continues an interrupted restore that has written the log range `range`. Deletes the files outside that range.
    pub fn resume(root: &Path, file_size: i64, range: Range<i64>) -> Result<Self, StoreError> {
        let mut restoring = Self {
            root: root.to_owned(),
            file_size,
            file_bases: Vec::from_iter(range.step_by(file_size as usize)),
            last_file: None,
        };
        let folder = restoring.log_folder();
        let entries = RealDisk.list(&folder);
        for entry in entries.map_err(|error| StoreError::io(&folder, "read", error))? {
            let is_outside = |base| restoring.file_bases.binary_search(&base).is_err();
            if base_of(&entry.name).is_some_and(is_outside) {
                let path = folder.join(entry.name);
                map_write_error(&path, RealDisk.remove_file(&path))?;
            }
        }
        for base in &restoring.file_bases {
            let path = restoring.path(*base);
            let file = RealDisk.open(&path);
            restoring.last_file = Some(file.map_err(|error| StoreError::io(path, "open", error))?);
        }
        Ok(restoring)
    }

    pub fn sync(&self) -> Result<(), StoreError> {
        let folder = self.log_folder();
        let synced = self.last_file.iter().try_for_each(|file| file.sync_data());
        map_write_error(&folder, synced.and_then(|()| RealDisk.sync_folder(&folder)))
    }

    /// Reads back a range of the unfinished log in `root`. The range must lie within one file.
    pub fn read(root: &Path, file_size: i64, range: Range<i64>) -> Result<Vec<u8>, StoreError> {
        let offset_in_file = range.start % file_size;
        let name = file_name(range.start - offset_in_file);
        let path = root.join(UNFINISHED_LOG).join(name);
        let mut bytes = vec![0; (range.end - range.start) as usize];
        std::fs::File::open(&path)
            .and_then(|file| file.read_exact_at(&mut bytes, offset_in_file as u64))
            .map_err(|error| StoreError::io(path, "read", error))?;
        Ok(bytes)
    }

    /// Where the log is until it is complete.
    pub fn log_folder(&self) -> PathBuf {
        self.root.join(UNFINISHED_LOG)
    }

    fn path(&self, base: i64) -> PathBuf {
        self.log_folder().join(file_name(base))
    }

    /// Marks everything below `end` as flushed, so that recovery does not truncate the log at a record that was already
    /// damaged in the original.
    fn write_checkpoint(&self, first: i64, end: i64) -> Result<(), StoreError> {
        let content = CheckpointContent {
            flushed_offset: Some(end),
            dispatched_offset: Some(first),
            entered_offset: Some(first),
            ..CheckpointContent::default()
        };
        replace_file(&RealDisk, &self.root.join("checkpoint"), &content.encode())
    }

    /// Writes the next bytes of the log. They must not cross a file boundary.
    pub fn write(&mut self, offset: i64, bytes: &[u8]) -> Result<(), StoreError> {
        let (base, offset_in_file) = (offset - offset % self.file_size, offset % self.file_size);
        assert!(
            offset_in_file + bytes.len() as i64 <= self.file_size,
            "a part lies in one file"
        );
        let path = self.path(base);
        if self.file_bases.last() != Some(&base) {
            map_write_error(
                &path,
                self.last_file
                    .take()
                    .map_or(Ok(()), |file| file.sync_data()),
            )?;
            let file = map_write_error(&path, RealDisk.create(&path))?;
            map_write_error(&path, file.allocate(0, self.file_size as u64))?;
            self.file_bases.push(base);
            self.last_file = Some(file);
        }
        map_write_error(
            &path,
            self.last_file.as_ref().map_or(Ok(()), |file| {
                file.write_all_at(bytes, offset_in_file as u64)
            }),
        )
    }

    /// Ends the log at `end`, and makes the store ready for a broker.
    pub fn finish(mut self, end: i64, queue_list: &str) -> Result<(), StoreError> {
        let first = self.file_bases.first().copied().unwrap_or(end);
        while let Some(base) = self.file_bases.pop_if(|base| *base >= end) {
            map_write_error(&self.path(base), RealDisk.remove_file(&self.path(base)))?;
        }
        if let Some(&base) = self.file_bases.last() {
            let truncated = RealDisk.open(&self.path(base)).and_then(|file| {
                file.set_len((end - base) as u64)?;
                file.allocate(0, self.file_size as u64)?;
                file.sync_data()
            });
            map_write_error(&self.path(base), truncated)?;
        }
        self.write_checkpoint(first, end)?;
        replace_file(&RealDisk, &self.root.join("queues"), queue_list.as_bytes())?;
        replace_file(&RealDisk, &self.root.join(RESTORED), b"")?;
        replace_file(&RealDisk, &self.root.join(LEAVE_CATALOG), b"")?;
        let renamed = RealDisk.sync_folder(&self.log_folder()).and_then(|()| {
            RealDisk.rename(&self.log_folder(), &self.root.join("commitlog"))?;
            RealDisk.sync_folder(&self.root)
        });
        map_write_error(&self.root, renamed)
    }
}
