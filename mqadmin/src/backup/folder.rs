//! Guards the local folder of a backup or a restore against concurrent runs, unrelated files, and sharing a file system
//! with the data to be backed up.

use std::fs::{File, TryLockError};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use minimq_ops::failure::{Failure, cannot};

pub(super) const LOCK_FILE: &str = "lock";
const TEMPORARY_SUFFIX: &str = ".tmp";

/// An exclusive lock on a folder. The OS releases the lock when the process exits, so a killed run blocks no later one.
pub(super) struct Lock {
    path: PathBuf,
    _file: File,
}

impl Lock {
    /// Returns `None` if another run holds the lock.
    pub(super) fn try_acquire(folder: &Path) -> io::Result<Option<Self>> {
        // Lock a file, because a lock on the folder itself would not be visible to other machines over NFS.
        let path = folder.join(LOCK_FILE);
        let file = File::create(&path)?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => return Ok(None),
            locked => locked?,
        }
        // Check that the locked file is still the one at `path`. The previous holder may have unlinked it after we
        // opened it, and a third run may have created and locked a new one.
        let inode = file.metadata()?.ino();
        if std::fs::metadata(&path).is_ok_and(|at_path| at_path.ino() == inode) {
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

/// Leftovers of a killed run only waste space, so errors are ignored.
pub(super) fn remove_temporary_files(folder: &Path) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        if entry
            .file_name()
            .to_string_lossy()
            .ends_with(TEMPORARY_SUFFIX)
        {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

/// Maps the name of a temporary file to its final name. Other names are returned unchanged.
fn final_name(name: &str) -> &str {
    match name.split_once('.') {
        Some((stem, _)) if name.ends_with(TEMPORARY_SUFFIX) => stem,
        _ => name,
    }
}

pub(super) fn find_unexpected_entry(
    folder: &Path,
    expected: &[&str],
) -> Result<Option<String>, Failure> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(cannot("read", folder.display()))?,
    };
    let mut names = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    // The root of a new file system has `lost+found`.
    Ok(names.find(|name| name != "lost+found" && !expected.contains(&final_name(name))))
}

/// Whether `folder` is on the file system of `other`, or would be created there. `other` must exist.
pub(super) fn shares_file_system(folder: &Path, other: &Path) -> Result<bool, Failure> {
    let other = other.metadata().map_err(cannot("read", other.display()))?;
    let absolute = std::path::absolute(folder).map_err(cannot("read", folder.display()))?;
    let nearest_existing = absolute.ancestors().find_map(|path| path.metadata().ok());
    Ok(nearest_existing.is_some_and(|existing| existing.dev() == other.dev()))
}
