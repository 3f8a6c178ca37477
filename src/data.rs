//! Creates and checks the data folder of `minimq` or `minimq node`. A folder is *claimed* by writing a marker file into
//! it. An unclaimed folder with unrelated files is refused.

use std::path::{Path, PathBuf};

use minimq_common::private_folder::create_private_folder;
use minimq_common::temporary::TemporaryFolder;

const MIN_FREE_BYTES: u64 = 512 * 1024 * 1024;
const MARKER_FILE: &str = "minimq-data";
/// A new file system already has this folder, so it does not count as an unrelated file.
const LOST_AND_FOUND: &str = "lost+found";
pub(crate) const ARCHIVE_FOLDER: &str = "archive";
/// The brokers' `mappedFileSizeCommitLog`. A master and its slaves need the same value. `minimq` and `minimq node` both
/// use this one, because a node can take over the data folder of a `minimq`.
pub(crate) const LOG_FILE_SIZE: u64 = 64 << 20;

/// Which folder a cluster uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Data {
    /// A temporary folder, which is removed at the end.
    Temporary,
    /// This folder. It is created if it is missing.
    Folder(PathBuf),
}

/// Why a folder cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    /// The folder holds unrelated files.
    #[error("{0} has other files than mini-MQ data: choose another folder with --data")]
    Foreign(PathBuf),
    /// The folder cannot be created or read.
    #[error("cannot use the data folder {path}: {source}")]
    Io {
        /// The folder.
        path: PathBuf,
        /// The system's reason.
        source: std::io::Error,
    },
    /// The disk is nearly full.
    #[error(
        "{path} has {free} MiB of free space, but a cluster needs {least} MiB: free some, or choose another folder \
         (--data, key storePathRootDir)",
        free = .free / 1024 / 1024,
        least = MIN_FREE_BYTES / 1024 / 1024
    )]
    NoSpace {
        /// The folder.
        path: PathBuf,
        /// Bytes free.
        free: u64,
    },
}

#[derive(Debug)]
pub(crate) struct DataFolder {
    path: PathBuf,
    is_new: bool,
    _temporary: Option<TemporaryFolder>,
}

impl DataFolder {
    /// Opens or creates the folder. An unclaimed folder may already contain a store restored from a backup, in the
    /// subfolder `broker_name`.
    pub(crate) fn open(data: &Data, broker_name: &str) -> Result<Self, DataError> {
        let (path, _temporary) = match data {
            Data::Folder(path) => (
                std::path::absolute(path).map_err(|source| io_error(path, source))?,
                None,
            ),
            Data::Temporary => {
                let temporary = TemporaryFolder::new();
                let temporary =
                    temporary.map_err(|source| io_error(&std::env::temp_dir(), source))?;
                (temporary.path().to_owned(), Some(temporary))
            }
        };
        create_private_folder(&path).map_err(|source| io_error(&path, source))?;
        let folder = Self {
            is_new: !path.join(MARKER_FILE).exists(),
            path,
            _temporary,
        };
        // Check before claiming, so that a refused folder still counts as new at the next start.
        folder.check_space()?;
        claim(&folder.path, broker_name)?;
        Ok(folder)
    }

    pub(crate) fn is_new(&self) -> bool {
        self.is_new
    }

    /// Claims a folder for `minimq node`, and returns its absolute path. The folder may already contain a restored
    /// store in the subfolder `broker_name`. Free space is not checked, so that consumers can read from a full disk.
    pub(crate) fn claim_for_node(path: &Path, broker_name: &str) -> Result<PathBuf, DataError> {
        let path = std::path::absolute(path).map_err(|source| io_error(path, source))?;
        create_private_folder(&path).map_err(|source| io_error(&path, source))?;
        claim(&path, broker_name)?;
        Ok(path)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    fn check_space(&self) -> Result<(), DataError> {
        let path = &self.path;
        let disk = rustix::fs::statvfs(path).map_err(|error| io_error(path, error.into()))?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        if free < MIN_FREE_BYTES {
            return Err(DataError::NoSpace {
                path: path.clone(),
                free,
            });
        }
        Ok(())
    }
}

fn claim(path: &Path, broker_name: &str) -> Result<(), DataError> {
    let marker = path.join(MARKER_FILE);
    if marker.exists() {
        return Ok(());
    }
    for entry in std::fs::read_dir(path).map_err(|source| io_error(path, source))? {
        let name = entry.map_err(|source| io_error(path, source))?.file_name();
        if name != LOST_AND_FOUND && name != broker_name {
            return Err(DataError::Foreign(path.to_owned()));
        }
    }
    std::fs::write(&marker, "1\n").map_err(|source| io_error(&marker, source))
}

fn io_error(path: &Path, source: std::io::Error) -> DataError {
    DataError::Io {
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_reuses_its_own_folder_but_refuses_one_with_other_files() {
        let outer = tempfile::tempdir().unwrap();
        let own = Data::Folder(outer.path().join("own"));
        drop(DataFolder::open(&own, "broker-a").unwrap());
        assert!(DataFolder::open(&own, "broker-a").is_ok());
        std::fs::write(outer.path().join("own/file"), "x").unwrap();
        assert!(DataFolder::open(&own, "broker-a").is_ok());
        let foreign = Data::Folder(outer.path().to_owned());
        assert!(matches!(
            DataFolder::open(&foreign, "broker-a"),
            Err(DataError::Foreign(_))
        ));
    }

    #[test]
    fn a_temporary_folder_is_removed_when_dropped() {
        let folder = DataFolder::open(&Data::Temporary, "broker-a").unwrap();
        let path = folder.path().to_owned();
        assert!(path.exists());
        drop(folder);
        assert!(!path.exists());
    }
}
