//! Keeps other runs and other files out of the folder of a backup or a restore.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::failure::{Failure, cannot};

pub(super) const LOCK: &str = "lock";
const TEMPORARY: &str = ".tmp";

/// Keeps other runs out of a folder. The system ends it with its process, so a run that is killed blocks no other.
pub(super) struct Lock {
    path: PathBuf,
    _file: File,
}

impl Lock {
    /// `None` if another run has it.
    pub(super) fn take(folder: &Path) -> io::Result<Option<Self>> {
        // A lock on the folder itself would not reach other machines over NFS.
        let path = folder.join(LOCK);
        let file = File::create(&path)?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => return Ok(None),
            locked => locked?,
        }
        // A run that has just ended has removed this file, and a third one may hold a new file of that name.
        let inode = file.metadata()?.ino();
        if std::fs::metadata(&path).is_ok_and(|named| named.ino() == inode) {
            Ok(Some(Self { path, _file: file }))
        } else {
            Ok(None)
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

/// Frees the space of the parts that a killed run was writing. They do no other harm.
pub(super) fn remove_temporary_files(folder: &Path) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().ends_with(TEMPORARY) {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// The name that a file has, or will have when it is written.
fn final_name(name: &str) -> &str {
    match name.split_once('.') {
        Some((stem, _)) if name.ends_with(TEMPORARY) => stem,
        _ => name,
    }
}

/// The name of an entry of a folder beside those that are expected. A missing folder has none.
pub(super) fn other_entry(folder: &Path, expected: &[&str]) -> Result<Option<String>, Failure> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(cannot("read", folder.display()))?,
    };
    let mut names = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    // The root of a new file system has that folder.
    Ok(names.find(|name| name != "lost+found" && !expected.contains(&final_name(name))))
}

/// Whether `folder` is on the file system of `other`, or would be created there. `other` must exist.
pub(super) fn shares_file_system(folder: &Path, other: &Path) -> Result<bool, Failure> {
    let other = other.metadata().map_err(cannot("read", other.display()))?;
    let absolute = std::path::absolute(folder).map_err(cannot("read", folder.display()))?;
    let nearest = absolute.ancestors().find_map(|path| path.metadata().ok());
    Ok(nearest.is_some_and(|nearest| nearest.dev() == other.dev()))
}
