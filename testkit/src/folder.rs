//! A temporary folder whose syncs cost nothing.

use tempfile::TempDir;

/// A folder in memory, if the system has such a disk. Keep little in it: a container may have only 64 MiB there.
pub fn folder_in_memory() -> TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap()
}
