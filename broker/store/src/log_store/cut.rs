//! Cuts the end of a slave's log where it differs from the master's, and empties a store that has to copy its master from the
//! beginning.
//!
//! Consumers may be reading the log, so it is not cut at once. The messages after the cut are copied to a file, the file `epochs`
//! notes the offset, and the next start cuts the log there, as it does after a power cut ([`super::open`]).

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::LogStore;
use crate::commit_log::LogRead;
use crate::commit_log::file::LogFile;
use crate::error::StoreError;
use crate::io::Disk;
use crate::offset::PhysicalOffset;

/// Folder for the copies of what was cut, in the store's root folder.
const FOLDER: &str = "cut";
/// Bytes copied at once.
const COPY_LEN: usize = 1 << 20;
/// Folders and files in the root folder that a start rebuilds from the log.
const DERIVED_FOLDERS: [&str; 3] = ["consumequeue", "consumequeue_ext", "index"];
const DERIVED_FILES: [&str; 2] = ["queues", "damaged"];

impl LogStore {
    /// Makes the next start cut the log at `point`, which must be the beginning of a record. Copies what follows to a file, and
    /// returns its path; `None` if nothing follows. This store takes no more messages: close it and open it again.
    ///
    /// # Errors
    /// When the copy cannot be written, for example on a full disk. Then nothing will be cut.
    pub fn cut(&self, point: PhysicalOffset) -> Result<Option<PathBuf>, StoreError> {
        let (start, end) = (self.log().min_offset(), self.log().max_offset());
        if point >= end || start.get() < 0 {
            return Ok(None);
        }
        // An error means that a preallocated file could not be removed, which does no harm.
        let _ = self.stop_appends();
        // `point` may lie in a file that is deleted by now: then the whole log is cut.
        let copy = self.copy_from(point.max(start))?;
        self.cut_without_copy(point)?;
        Ok(Some(copy))
    }

    pub(crate) fn cut_without_copy(&self, point: PhysicalOffset) -> Result<(), StoreError> {
        self.update_epochs(|content| {
            content.end_at(point);
            content.cut = Some(point);
        })
    }

    /// Makes the next start empty the store, without a copy: for a slave whose messages the master has all deleted by now. This
    /// store takes no more messages.
    ///
    /// # Errors
    /// When the file `epochs` cannot be written.
    pub fn begin_anew(&self) -> Result<(), StoreError> {
        let _ = self.stop_appends();
        self.update_epochs(|content| {
            content.epochs.clear();
            content.intact = false;
            content.cut = Some(PhysicalOffset(0));
        })
    }

    /// Copies the log from `from` on to a new file.
    fn copy_from(&self, from: PhysicalOffset) -> Result<PathBuf, StoreError> {
        let folder = self.root.join(FOLDER);
        let temporary = folder.join("tmp");
        let copied = self.write_copy(from, &folder, &temporary);
        if copied.is_err() {
            let _ = self.disk.remove_file(&temporary);
        }
        copied
    }

    fn write_copy(
        &self,
        from: PhysicalOffset,
        folder: &Path,
        temporary: &Path,
    ) -> Result<PathBuf, StoreError> {
        let failed = |error| StoreError::io(temporary, "copying the end of the log", error);
        let end = self.log().max_offset();
        self.disk.create_folder(folder).map_err(failed)?;
        let file = self.disk.create(temporary).map_err(failed)?;
        let len = u64::try_from(end.get() - from.get()).unwrap_or(0);
        file.set_len(0).map_err(failed)?;
        file.allocate(0, len).map_err(failed)?;
        let mut at = from;
        while at < end {
            let left = end.min(self.log().next_file_start(at)).get() - at.get();
            let piece = COPY_LEN.min(usize::try_from(left).unwrap_or(0));
            let LogRead::Found(bytes) = self.log().read(at, piece, true)? else {
                return Err(failed(std::io::ErrorKind::UnexpectedEof.into()));
            };
            let place = u64::try_from(at.get() - from.get()).unwrap_or(0);
            file.write_all_at(&bytes, place).map_err(failed)?;
            at = at.plus(bytes.len() as i64);
        }
        file.sync_data().map_err(failed)?;
        let name = format!("{from:020}");
        let (mut path, mut number) = (folder.join(&name), 1);
        // The log may have been cut at the same offset before.
        while self.disk.exists(&path) {
            number += 1;
            path = folder.join(format!("{name}-{number}"));
        }
        self.disk.rename(temporary, &path).map_err(failed)?;
        for folder in [folder, &self.root] {
            self.disk.sync_folder(folder).map_err(failed)?;
        }
        Ok(path)
    }
}

/// Deletes the log and everything that is rebuilt from it.
pub(super) fn empty(disk: &dyn Disk, root: &Path, log: &[Arc<LogFile>]) -> Result<(), StoreError> {
    for path in DERIVED_FOLDERS.map(|name| root.join(name)) {
        remove_tree(disk, &path).map_err(|error| StoreError::io(&path, "remove", error))?;
    }
    let remove = |path: &Path| {
        let folder = path.parent().unwrap_or(Path::new("."));
        disk.remove_file(path)
            .and_then(|()| disk.sync_folder(folder))
            .map_err(|error| StoreError::io(path, "remove", error))
    };
    for path in DERIVED_FILES.map(|name| root.join(name)) {
        remove(&path)?;
    }
    log.iter().try_for_each(|file| remove(&file.path))?;
    // Deleted last: without a checkpoint, a start ignores the cut in `epochs`. If a crash interrupts the deletion, the next start
    // has to repeat it.
    remove(&root.join("checkpoint"))
}

fn remove_tree(disk: &dyn Disk, folder: &Path) -> std::io::Result<()> {
    for entry in disk.list(folder)? {
        let path = folder.join(&entry.name);
        if entry.is_folder {
            remove_tree(disk, &path)?;
        } else {
            disk.remove_file(&path)?;
        }
    }
    disk.remove_folder(folder)
}
