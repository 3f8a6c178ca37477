//! Temporary folders on tmpfs, for tests that should not wait for fsync.

use tempfile::TempDir;

/// Creates a temporary folder in `/dev/shm`, or else in the default location. Store little in it: a container may have
/// only 64 MiB there.
pub fn folder_in_memory() -> TempDir {
    tempfile::tempdir_in("/dev/shm")
        .or_else(|_| tempfile::tempdir())
        .unwrap()
}
