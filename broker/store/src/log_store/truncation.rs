//! Truncates a slave's commit log where it diverges from the master's, and empties a store that has to copy its master
//! from the beginning.
//!
//! Consumers may be reading the log, so it is not truncated at once. The messages after the truncation point are copied
//! to the quarantine, and the point is saved as `cut` in the file `epochs`. Recovery truncates the log there when the
//! store is next opened (`super::open`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use minimq_protocol::message::VerifyBody;

use super::LogStore;
use crate::commit_log::file::LogFile;
use crate::commit_log::scanner::LogScanner;
use crate::damage::SECTOR_SIZE;
use crate::error::StoreError;
use crate::io::{Disk, DiskFile};
use crate::offset::PhysicalOffset;

const QUARANTINE_FOLDER: &str = "cut";
const COPY_LEN: usize = 1 << 20;
/// Folders and files in the root folder that recovery rebuilds from the log.
const DERIVED_FOLDERS: [&str; 3] = ["consumequeue", "consumequeue_ext", "index"];
const DERIVED_FILES: [&str; 2] = ["queues", "damaged"];

/// The kind of a file in `cut/`, which decides whether the file raises an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuarantineKind {
    /// No alarm: the messages were not acknowledged as durable, or another replica has them.
    Plain,
    /// The messages may have been acknowledged as durable. The health check reports the file until an operator removes
    /// it.
    Stranded,
    /// An empty marker for the loss of the log's oldest files. The health check reports it too.
    LostStart,
}

impl QuarantineKind {
    fn of_file(name: &str) -> Self {
        let mut kinds_with_suffix = [Self::Stranded, Self::LostStart].into_iter();
        kinds_with_suffix
            .find(|kind| name.ends_with(kind.suffix()))
            .unwrap_or(Self::Plain)
    }

    fn suffix(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Stranded => ".stranded",
            Self::LostStart => ".lost-start",
        }
    }
}

impl LogStore {
    /// Makes the next recovery truncate the log at `point`, which must be the start of a record. Copies the log from
    /// `point` on to a file in `cut/`, and returns that file's path, or `None` if the log has nothing there. After a
    /// copy, the store takes no more messages and must be reopened.
    ///
    /// # Errors
    /// When the copy cannot be written, for example on a full disk. Then nothing will be truncated.
    pub fn cut(&self, point: PhysicalOffset) -> Result<Option<PathBuf>, StoreError> {
        self.schedule_truncation(point, QuarantineKind::Plain)
    }

    pub(crate) fn schedule_truncation(
        &self,
        point: PhysicalOffset,
        kind: QuarantineKind,
    ) -> Result<Option<PathBuf>, StoreError> {
        let (start, end) = (self.log().min_offset(), self.log().max_offset());
        // A log without files starts at -1.
        if point >= end || start.get() < 0 {
            return Ok(None);
        }
        // An error only means that the spare could not be removed, which does no harm.
        let _ = self.stop_appends();
        // Retention may have deleted the file that contains `point`. Then the whole log is discarded.
        let range = point.max(start).get()..end.get();
        let files = Arc::new(self.log().files_in(range.start, range.end));
        let copy = quarantine(&*self.disk, &self.root, &files, range, kind)?;
        self.update_epochs(|epoch_file| {
            epoch_file.end_at(point);
            epoch_file.cut = Some(point);
        })?;
        Ok(Some(copy))
    }

    /// Records that the log from `at` on is lost, and that no replica could supply it. Creates an empty `Stranded`
    /// file, which the health check reports.
    pub(crate) fn record_lost_end(&self, at: i64) -> Result<(), StoreError> {
        quarantine(
            &*self.disk,
            &self.root,
            &Arc::default(),
            at..at,
            QuarantineKind::Stranded,
        )
        .map(drop)
    }

    /// Makes the next start empty the store, without quarantining anything. This is for a slave so far behind that the
    /// master has already deleted all of the slave's messages. The store takes no more messages.
    ///
    /// # Errors
    /// When the file `epochs` cannot be written.
    pub fn begin_anew(&self) -> Result<(), StoreError> {
        let _ = self.stop_appends();
        self.update_epochs(|epoch_file| {
            epoch_file.epochs.clear();
            epoch_file.intact = false;
            epoch_file.cut = Some(PhysicalOffset(0));
        })
    }

    /// The quarantined files that no operator has removed yet, by ascending log offset.
    pub(crate) fn quarantined_files(&self) -> BTreeMap<PathBuf, QuarantineKind> {
        let folder = self.root.join(QUARANTINE_FOLDER);
        let entries = self.disk.list(&folder).unwrap_or_default().into_iter();
        entries
            .map(|entry| {
                (
                    folder.join(&entry.name),
                    QuarantineKind::of_file(&entry.name),
                )
            })
            .collect()
    }
}

/// Copies a range of the log to a new file in `cut/`, and returns its path.
pub(super) fn quarantine(
    disk: &dyn Disk,
    root: &Path,
    files: &Arc<Vec<Arc<LogFile>>>,
    range: Range<i64>,
    kind: QuarantineKind,
) -> Result<PathBuf, StoreError> {
    let scanner = LogScanner::over_files(Arc::clone(files), range.start, VerifyBody::Skip);
    let suffix = kind.suffix();
    let folder = root.join(QUARANTINE_FOLDER);
    let temporary = folder.join("tmp");
    let name = format!("{:020}", range.start);
    let (mut path, mut number) = (folder.join(format!("{name}{suffix}")), 1);
    // The log may have been truncated at the same offset before.
    while disk.exists(&path) {
        number += 1;
        path = folder.join(format!("{name}-{number}{suffix}"));
    }
    let copy = || {
        disk.create_private_folder(&folder)?;
        write_copy(&*disk.create(&temporary)?, scanner, range)?;
        disk.rename(&temporary, &path)?;
        disk.sync_folder(&folder)?;
        disk.sync_folder(root)
    };
    if let Err(error) = copy() {
        let _ = disk.remove_file(&temporary);
        return Err(StoreError::io(
            &temporary,
            "copying the end of the log",
            error,
        ));
    }
    Ok(path)
}

fn write_copy(
    file: &dyn DiskFile,
    mut scanner: LogScanner,
    range: Range<i64>,
) -> std::io::Result<()> {
    file.set_len(0)?;
    if !range.is_empty() {
        file.allocate(0, range.end.abs_diff(range.start))?;
    }
    let mut at = range.start;
    while at < range.end {
        let len = COPY_LEN.min(usize::try_from(range.end - at).unwrap_or(usize::MAX));
        let bytes = scanner.peek(at, len).map_err(std::io::Error::other)?;
        if bytes.is_empty() {
            // A file of the log is missing, so the copy keeps its zeros here.
            at += SECTOR_SIZE as i64 - at % SECTOR_SIZE as i64;
            continue;
        }
        file.write_all_at(bytes, at.abs_diff(range.start))?;
        at += bytes.len() as i64;
    }
    file.sync_data()
}

pub(super) fn wipe_store(
    disk: &dyn Disk,
    root: &Path,
    log_files: &[Arc<LogFile>],
) -> Result<(), StoreError> {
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
    log_files.iter().try_for_each(|file| remove(&file.path))?;
    // Delete the checkpoint last. Recovery honours the truncation point in `epochs` only while a checkpoint exists, so
    // until here a crash makes the next start repeat the wipe.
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
