//! Atomic, durable writes of the small files of `minimq node`, such as the cluster's key file and certificates.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
#[error("cannot write {path}: {source}")]
pub(super) struct WriteError {
    path: PathBuf,
    source: io::Error,
}

impl WriteError {
    pub(super) fn lacks_space(&self) -> bool {
        minimq_common::atomic_file::lacks_space(&self.source)
    }
}

#[derive(Clone, Copy)]
pub(super) enum Readers {
    Owner,
    All,
}

/// Replaces a file atomically. A write that fails on a full disk counts as a success if the file already contains
/// `text`.
///
/// `minimq_common::atomic_file` is unsuitable for secrets: it keeps the old content in a backup, and gives the new file
/// the old permissions.
pub(super) fn replace_file(path: &Path, text: &str, readers: Readers) -> Result<(), WriteError> {
    let write = || {
        let mut temporary_path = path.as_os_str().to_owned();
        temporary_path.push(".new");
        let _ = std::fs::remove_file(&temporary_path);
        let mode = match readers {
            Readers::Owner => 0o600,
            Readers::All => 0o644,
        };
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary_path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(temporary_path, path)?;
        // Sync the parent folder to make the rename durable.
        File::open(std::path::absolute(path)?.with_file_name("."))?.sync_all()
    };
    let written = write().map_err(|source| WriteError {
        path: path.into(),
        source,
    });
    let is_up_to_date = || std::fs::read(path).is_ok_and(|bytes| bytes == text.as_bytes());
    match written {
        Err(error) if error.lacks_space() && is_up_to_date() => Ok(()),
        written => written,
    }
}
