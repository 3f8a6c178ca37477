//! The files of a backup in a folder.

use std::fs::{File, TryLockError};
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::place::{Found, Stored};
use crate::failure::Failure;

pub(super) const LOCK: &str = "lock";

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

pub(super) fn read(path: &Path, lengths: RangeInclusive<u64>) -> io::Result<Found> {
    let metadata = match std::fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Found::Nothing),
        metadata => metadata?,
    };
    // A pipe would never open.
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let length = metadata.len();
    if !lengths.contains(&length) {
        return Ok(Found::OtherLength(length));
    }
    let mut bytes = Vec::with_capacity(length as usize);
    File::open(path)?.take(length).read_to_end(&mut bytes)?;
    Ok(Found::File(Stored {
        bytes: bytes.into(),
        #[cfg(feature = "s3")]
        tag: None,
    }))
}

/// The names and lengths of the files. A missing folder has none.
pub(super) fn lengths(folder: &Path) -> io::Result<Vec<(String, u64)>> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let length = |entry: std::fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        Some((name, entry.metadata().ok()?.len()))
    };
    Ok(entries.flatten().filter_map(length).collect())
}

/// Returns when the file is durable.
pub(super) fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    minimq_archive::folder::write(path, path.with_extension("tmp"), bytes)
}

/// The name of an entry of a folder beside those that are expected. A missing folder has none.
pub(super) fn other_entry(folder: &Path, expected: &[&str]) -> Result<Option<String>, Failure> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries
            .map_err(|error| Failure::io(format!("cannot read {}", folder.display()), error))?,
    };
    let mut names = entries
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    // The root of a new file system has that folder.
    Ok(names.find(|name| name != "lost+found" && !expected.contains(&&**name)))
}
