//! Keeps a store from opening while its restore from a backup is incomplete.

use std::io;
use std::path::Path;

use crate::error::StoreError;
use crate::io::Disk;

/// The folder of the log while a store is being restored.
pub const UNFINISHED_LOG: &str = "commitlog.unfinished";

/// Fails if a restore into `root` was interrupted. The store would otherwise open as an empty one.
pub(crate) fn refuse_unfinished_restore(disk: &dyn Disk, root: &Path) -> Result<(), StoreError> {
    match disk.exists(&root.join(UNFINISHED_LOG)) {
        true => Err(StoreError::io(
            root,
            "open",
            io::Error::other(
                "`mqadmin restore` has not finished this store: run it again. If it is a standby, run `mqadmin standby \
                 promote`",
            ),
        )),
        false => Ok(()),
    }
}
