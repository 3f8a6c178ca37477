//! The folder of a standby. It holds an unfinished restore, and a subfolder `standby` with the files needed to continue
//! or finish it. `docs/internals/backup-format.md` describes the files.
//!
//! New data is synced before the file `state` refers to it, and old data is deleted only after `state` has stopped
//! referring to it. So the folder can be promoted after a crash at any moment.

use std::ops::Range;
use std::path::{Path, PathBuf};

use minimq_ops::failure::{Failure, cannot};
use minimq_store::backup::Restoring;
use minimq_store::io::RealDisk;
use minimq_store::small_file::replace_file;
use serde::{Deserialize, Serialize};

use super::super::folder::{Lock, find_unexpected_entry};
use super::super::manifest::{is_valid_log_range, unpack_queue_list};
use super::super::restore::{join_queue_lists, store_failure};

const FOLDER: &str = "standby";
const STATE_FILE: &str = "state";
const QUEUE_LIST_PREFIX: &str = "queues-";
const VERSION: u32 = 1;

/// The content of the file `state`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct State {
    version: u32,
    pub(super) set: String,
    pub(super) file_size: i64,
    /// The start offset of the copied log, always at a file boundary.
    pub(super) first: i64,
    /// The end offset of the copied log, always at a record boundary.
    pub(super) end: i64,
    /// The checksum of the queue list that says where the queues begin in a log that starts at `first`.
    pub(super) start_list: u32,
    /// The checksum of the newest queue list, which has the deletions of topics.
    pub(super) newest_list: u32,
    /// `None` until the copy reaches the end of the source's log: at first, and after it has deleted files to make
    /// room. Until then the copy may lack the broker's settings.
    pub(super) complete: Option<Complete>,
}

/// The latest moment up to which the copy has all of the source's data.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Complete {
    /// By the source's clock, in ms since 1970.
    pub(super) time: i64,
    pub(super) cluster: String,
    /// The catalog's id, which identifies the source's site.
    pub(super) catalog: String,
}

impl State {
    pub(super) fn empty(set: String, file_size: i64, first: i64, list_checksum: u32) -> Self {
        Self {
            version: VERSION,
            set,
            file_size,
            first,
            end: first,
            start_list: list_checksum,
            newest_list: list_checksum,
            complete: None,
        }
    }

    /// Gives up the log files before `first`, which the source has deleted.
    pub(super) fn start_at(&mut self, first: i64) {
        if first > self.first {
            (self.first, self.start_list) = (first, self.newest_list);
        }
    }

    pub(super) fn range(&self) -> Range<i64> {
        self.first..self.end
    }
}

pub(super) struct StandbyFolder {
    pub(super) root: PathBuf,
}

impl StandbyFolder {
    pub(super) fn at(root: &str) -> Self {
        Self { root: root.into() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.join(FOLDER).join(name)
    }

    /// Fails unless the folder is a standby, or can become one.
    fn check_entries(&self) -> Result<(), Failure> {
        let root = self.root.display();
        if self.root.join("commitlog").exists() {
            return Err(Failure::Refused(format!(
                "{root} is a broker's store, or a standby that is promoted already. A new standby needs an empty folder"
            )));
        }
        if self.root.join(FOLDER).is_dir() {
            return Ok(());
        }
        find_unexpected_entry(&self.root, &[])?.map_or(Ok(()), |name| {
            Err(Failure::Refused(format!(
                "{root} is neither empty nor a standby, it has {name}: choose another folder"
            )))
        })
    }

    /// Creates the folder if necessary, and keeps other commands from changing it.
    pub(super) fn lock(&self) -> Result<Lock, Failure> {
        self.check_entries()?;
        let (root, folder) = (self.root.display(), self.root.join(FOLDER));
        let lock =
            minimq_archive::folder::create(&folder).and_then(|()| Lock::try_acquire(&folder));
        lock.map_err(cannot("write", &root))?.ok_or_else(|| {
            Failure::Refused(format!(
                "another `mqadmin standby` is using {root}: stop it first"
            ))
        })
    }

    pub(super) fn read(&self) -> Result<Option<State>, Failure> {
        self.check_entries()?;
        let path = self.path(STATE_FILE);
        let json = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(cannot("read", path.display()))?,
        };
        // The copied log may be empty, but `is_valid_log_range` refuses an empty range, so add 1 to the end.
        let is_valid = |state: &State| {
            state.version == VERSION
                && state.end >= state.first
                && is_valid_log_range(state.file_size, state.first..state.end.saturating_add(1))
        };
        let state = serde_json::from_slice(&json).ok().filter(is_valid);
        state.map(Some).ok_or_else(|| damaged(&path))
    }

    pub(super) fn read_complete(&self) -> Result<(State, Complete), Failure> {
        let root = self.root.display();
        let state = self.read()?.ok_or_else(|| {
            Failure::NotFound(format!(
                "{root} is no standby: `mqadmin standby follow` makes one"
            ))
        })?;
        let complete = state.complete.clone().ok_or_else(|| {
            Failure::Refused(format!(
                "{root} has not caught up with its source, and may lack topics and offsets: let `mqadmin standby \
                 follow` go on, or restore a backup"
            ))
        })?;
        Ok((state, complete))
    }

    pub(super) fn save(&self, state: &State) -> Result<(), Failure> {
        let json = serde_json::to_vec(state).expect("a state has only texts as keys");
        replace_file(&RealDisk, &self.path(STATE_FILE), &json).map_err(store_failure)
    }

    /// Opens the log for writing, and deletes the files that the saved `state` does not need.
    pub(super) fn resume(&self, state: &State) -> Result<Restoring, Failure> {
        let needed = [state.start_list, state.newest_list].map(|sum| self.queue_list_path(sum));
        for entry in std::fs::read_dir(self.root.join(FOLDER))
            .into_iter()
            .flatten()
            .flatten()
        {
            let is_list = entry
                .file_name()
                .to_string_lossy()
                .starts_with(QUEUE_LIST_PREFIX);
            if is_list && !needed.contains(&entry.path()) {
                // A leftover only wastes space.
                let _ = std::fs::remove_file(entry.path());
            }
        }
        Restoring::resume(&self.root, state.file_size, state.range()).map_err(store_failure)
    }

    fn queue_list_path(&self, checksum: u32) -> PathBuf {
        self.path(&format!("{QUEUE_LIST_PREFIX}{checksum}"))
    }

    /// Returns the checksum by which `State` refers to this list.
    pub(super) fn save_queue_list(&self, compressed: &[u8]) -> Result<u32, Failure> {
        let checksum = crc32fast::hash(compressed);
        replace_file(&RealDisk, &self.queue_list_path(checksum), compressed)
            .map_err(store_failure)?;
        Ok(checksum)
    }

    /// Joins the two saved queue lists into the content of the store's file `queues`.
    pub(super) fn queue_list(&self, state: &State) -> Result<String, Failure> {
        let read = |checksum| {
            let path = self.queue_list_path(checksum);
            let compressed = std::fs::read(&path).map_err(cannot("read", path.display()))?;
            unpack_queue_list(&compressed).ok_or_else(|| damaged(&path))
        };
        let lists = [read(state.start_list)?, read(state.newest_list)?];
        Ok(join_queue_lists(&lists, state.end))
    }

    pub(super) fn finish(&self, state: &State) -> Result<(), Failure> {
        let queue_list = self.queue_list(state)?;
        let log = self.resume(state)?;
        log.finish(state.end, &queue_list).map_err(store_failure)?;
        // Errors do not matter, because a broker ignores this folder.
        let _ = std::fs::remove_dir_all(self.root.join(FOLDER));
        Ok(())
    }
}

fn damaged(path: &Path) -> Failure {
    Failure::Refused(format!(
        "{} is damaged, or of a later release: upgrade mqadmin, or begin a new standby in an empty folder",
        path.display()
    ))
}
