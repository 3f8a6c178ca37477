//! Protects a store that a restore or a promotion has made. It is meant to replace the stores of its set. If one of
//! those has stayed and has become master, following that master would undo the restore, or cut off the new messages.

use std::io::ErrorKind;
use std::path::PathBuf;

use minimq_store::StoreError;
use minimq_store::backup::LEAVE_CATALOG;

use super::frame::MasterLog;
use super::range::{LogMismatch, share_an_epoch};
use super::{Replication, epochs_of};

impl Replication {
    fn store_folder(&self) -> PathBuf {
        self.config.get().store.store_path_root_dir.clone()
    }

    /// The file that a restored store has until it has been master, or has begun to copy one.
    pub(crate) fn restore_marker(&self) -> PathBuf {
        self.store_folder().join(LEAVE_CATALOG)
    }

    pub(crate) fn remove_restore_marker(&self) -> Result<(), StoreError> {
        let path = self.restore_marker();
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(StoreError::io(path, "remove", error))
            }
            _ => Ok(()),
        }
    }

    /// Fails if this store is restored, and the master's log does not descend from it. A common epoch shows that this
    /// broker was master, and was replaced before it could remove the marker.
    pub(super) fn refuse_if_restored(&self, master: Option<&MasterLog>) -> Result<(), LogMismatch> {
        let descends_from_this =
            master.is_some_and(|master| share_an_epoch(&epochs_of(&self.store), master));
        if descends_from_this || !self.restore_marker().exists() {
            return Ok(());
        }
        let folder = self.store_folder();
        Err(LogMismatch::Restored(
            std::path::absolute(&folder).unwrap_or(folder),
        ))
    }
}
