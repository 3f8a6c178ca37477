//! Lists the files of a store. Infers the size settings from them, so that no configuration is needed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::ReaderOptions;
use crate::commit_log::descriptor::Descriptor;
use crate::commit_log::file::LogFile;
use crate::commit_log::folders::base_of;
use crate::error::StoreError;
use crate::index::find_index_sizes;
use crate::io::{Disk, DiskFile, RealDisk, open_for_reading};
use crate::sizes::list;

/// Sizes of a store's files; `None` if there is no file, or if the size cannot be determined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreSizes {
    /// `mappedFileSizeCommitLog`.
    pub commit_log_file: Option<u64>,
    /// `mappedFileSizeConsumeQueue`, in bytes.
    pub queue_file: Option<u64>,
    /// `mappedFileSizeConsumeQueueExt`.
    pub ext_file: Option<u64>,
    /// `maxHashSlotNum` and `maxIndexNum`.
    pub index: Option<(u32, u32)>,
}

/// The `(start offset, length, path)` of each file of the log, of one queue or of its extension, sorted by offset.
pub(super) type Files = Vec<(i64, u64, PathBuf)>;

#[derive(Debug)]
pub(super) struct Layout {
    pub(super) sizes: StoreSizes,
    pub(super) log: Arc<Vec<Arc<LogFile>>>,
    /// Files that are too short: path, length, expected length.
    pub(super) short_files: Vec<(PathBuf, u64, u64)>,
    /// The files of each queue, by topic and queue id. `ext` has their extension files.
    pub(super) queues: BTreeMap<(String, i32), Files>,
    pub(super) ext: BTreeMap<(String, i32), Files>,
    pub(super) index: Vec<PathBuf>,
}

impl Layout {
    pub(super) fn topics_without_queues(&self, root: &Path) -> Vec<String> {
        let folders = list(&RealDisk, &root.join("consumequeue")).unwrap_or_default();
        let topics = folders.into_iter().filter(|entry| entry.is_folder);
        topics
            .map(|entry| entry.name)
            .filter(|topic| !self.queues.keys().any(|(other, _)| other == topic))
            .collect()
    }

    pub(super) fn of(root: &Path, options: &ReaderOptions) -> Result<Self, StoreError> {
        let folders = match options.commit_log_folders.as_slice() {
            [] => vec![root.join("commitlog")],
            folders => folders.to_vec(),
        };
        let mut log_files = Files::new();
        for folder in &folders {
            log_files.extend(files_of(folder)?);
        }
        log_files.sort();
        let queues = queue_files(&root.join("consumequeue"))?;
        let ext = queue_files(&root.join("consumequeue_ext"))?;
        let longest = |files: &mut dyn Iterator<Item = &(i64, u64, PathBuf)>| {
            files.map(|(_, len, _)| *len).max().filter(|len| *len > 0)
        };
        let given = &options.sizes;
        let mut sizes = StoreSizes {
            commit_log_file: given
                .commit_log_file
                .or_else(|| longest(&mut log_files.iter())),
            queue_file: given
                .queue_file
                .or_else(|| longest(&mut queues.values().flatten())),
            ext_file: given
                .ext_file
                .or_else(|| longest(&mut ext.values().flatten())),
            index: given.index,
        };
        let index = index_files(&root.join("index"))?;
        if sizes.index.is_none() {
            sizes.index = index.iter().find_map(|path| index_sizes(path));
        }
        let mut short_files = Vec::new();
        for (files, size, key) in [
            (&log_files, sizes.commit_log_file, "mappedFileSizeCommitLog"),
            (
                &queues.values().flatten().cloned().collect(),
                sizes.queue_file,
                "mappedFileSizeConsumeQueue",
            ),
            (
                &ext.values().flatten().cloned().collect(),
                sizes.ext_file,
                "mappedFileSizeConsumeQueueExt",
            ),
        ] {
            check_sizes(files, size, key, &mut short_files)?;
        }
        let log_file_size = sizes.commit_log_file.unwrap_or(0);
        let log = log_files
            .into_iter()
            .map(|(start, _, path)| {
                let reopen = {
                    let path = path.clone();
                    Box::new(move || open_for_reading(&path))
                };
                let descriptor = Arc::new(Descriptor::new(
                    open(&path)?,
                    RealDisk.file_caches().log,
                    reopen,
                ));
                Ok(Arc::new(LogFile::new(
                    start,
                    log_file_size as i64,
                    path,
                    descriptor,
                )))
            })
            .collect::<Result<_, StoreError>>()?;
        Ok(Self {
            sizes,
            log: Arc::new(log),
            short_files,
            queues,
            ext,
            index,
        })
    }
}

fn check_sizes(
    files: &Files,
    size: Option<u64>,
    config_key: &'static str,
    short_files: &mut Vec<(PathBuf, u64, u64)>,
) -> Result<(), StoreError> {
    let Some(size) = size else {
        return Ok(());
    };
    for (start, len, path) in files {
        if *len > size || !start.unsigned_abs().is_multiple_of(size) {
            return Err(StoreError::FileSize {
                path: path.clone(),
                len: *len,
                expected: size,
                key: config_key,
            });
        }
        if *len < size {
            short_files.push((path.clone(), *len, size));
        }
    }
    Ok(())
}

/// Those files in `folder` that are named by their start offset.
fn files_of(folder: &Path) -> Result<Files, StoreError> {
    let files = list(&RealDisk, folder)?.into_iter().filter_map(|file| {
        let start = base_of(&file.name).filter(|_| !file.is_folder)?;
        Some((start, file.len, folder.join(file.name)))
    });
    Ok(files.collect())
}

fn queue_files(folder: &Path) -> Result<BTreeMap<(String, i32), Files>, StoreError> {
    let mut queues = BTreeMap::new();
    let topics = list(&RealDisk, folder)?.into_iter();
    for topic in topics.filter(|entry| entry.is_folder) {
        let folder = folder.join(&topic.name);
        for queue in list(&RealDisk, &folder)? {
            if let Ok(queue_id) = queue.name.parse() {
                let files = files_of(&folder.join(queue.name))?;
                queues.insert((topic.name.clone(), queue_id), files);
            }
        }
    }
    Ok(queues)
}

fn index_files(folder: &Path) -> Result<Vec<PathBuf>, StoreError> {
    let is_index_file_name =
        |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_digit());
    let files = list(&RealDisk, folder)?.into_iter();
    let names = files
        .map(|file| file.name)
        .filter(|name| is_index_file_name(name));
    Ok(names.map(|name| folder.join(name)).collect())
}

fn index_sizes(path: &Path) -> Option<(u32, u32)> {
    let len = fs::metadata(path).ok()?.len();
    find_index_sizes(len, || fs::read(path).ok())
}

/// Reads `len` bytes at `at`, or fewer at the end of the file.
pub(super) fn read_at(path: &Path, at: u64, len: usize) -> Result<Vec<u8>, StoreError> {
    let mut bytes = vec![0; len];
    let read = open(path)?
        .read_at(&mut bytes, at)
        .map_err(|e| StoreError::io(path, "read", e))?;
    bytes.truncate(read);
    Ok(bytes)
}

fn open(path: &Path) -> Result<Arc<dyn DiskFile>, StoreError> {
    open_for_reading(path).map_err(|e| StoreError::io(path, "open", e))
}
