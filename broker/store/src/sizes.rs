//! Determines the sizes of a store's files. The sizes are fixed when the first files are created, so a later change of
//! the configuration only causes a warning.

use std::path::Path;

use crate::commit_log::folders::base_of;
use crate::config::StoreConfig;
use crate::error::StoreError;
use crate::index::{find_index_sizes, index_len};
use crate::io::{Disk, FolderEntry};
use crate::small_file::read_all;

/// A copy of `config` with the file sizes that the existing store has.
pub(crate) fn with_sizes_of_files(
    config: &StoreConfig,
    disk: &dyn Disk,
) -> Result<StoreConfig, StoreError> {
    let root = &config.store_path_root_dir;
    let mut effective = config.clone();
    effective.mapped_file_size_commit_log = log_file_size(config, disk)?;
    effective.mapped_file_size_consume_queue = queue_file_size(
        disk,
        &root.join("consumequeue"),
        config.consume_queue_file_size(),
    )?;
    effective.mapped_file_size_consume_queue_ext = queue_file_size(
        disk,
        &root.join("consumequeue_ext"),
        config.mapped_file_size_consume_queue_ext,
    )?;
    (effective.max_hash_slot_num, effective.max_index_num) = index_sizes(config, disk)?;
    for (key, configured, found) in [
        (
            "mappedFileSizeCommitLog",
            config.mapped_file_size_commit_log,
            effective.mapped_file_size_commit_log,
        ),
        (
            "mappedFileSizeConsumeQueue",
            config.consume_queue_file_size(),
            effective.mapped_file_size_consume_queue,
        ),
        (
            "mappedFileSizeConsumeQueueExt",
            config.mapped_file_size_consume_queue_ext,
            effective.mapped_file_size_consume_queue_ext,
        ),
        (
            "maxHashSlotNum",
            config.max_hash_slot_num.into(),
            effective.max_hash_slot_num.into(),
        ),
        (
            "maxIndexNum",
            config.max_index_num.into(),
            effective.max_index_num.into(),
        ),
    ] {
        if configured != found {
            tracing::warn!(
                "{key}={configured} has no effect: the store in {} was made with {found}, and its files keep that size",
                root.display()
            );
        }
    }
    Ok(effective)
}

pub(crate) fn list(disk: &dyn Disk, folder: &Path) -> Result<Vec<FolderEntry>, StoreError> {
    disk.list(folder)
        .map_err(|error| StoreError::io(folder, "list", error))
}

/// The first offset and the length of each file of the log.
fn log_files(config: &StoreConfig, disk: &dyn Disk) -> Result<Vec<(i64, u64)>, StoreError> {
    let mut folders = config.commit_log_paths();
    folders.extend_from_slice(&config.read_only_commit_log_store_paths);
    let mut files = Vec::new();
    for folder in &folders {
        let entries = list(disk, folder)?.into_iter();
        files.extend(entries.filter_map(|file| Some((base_of(&file.name)?, file.len))));
    }
    Ok(files)
}

/// Returns the length of the longest log file, if all log files are shorter than the file size that the store would use
/// with this configuration. Recovery would extend such files.
///
/// # Errors
/// When a folder cannot be listed.
pub fn shorter_log_files(config: &StoreConfig, disk: &dyn Disk) -> Result<Option<u64>, StoreError> {
    let size = log_file_size(config, disk)?;
    let longest = longest(&log_files(config, disk)?);
    Ok((1..size).contains(&longest).then_some(longest))
}

fn longest(files: &[(i64, u64)]) -> u64 {
    files.iter().map(|(_, len)| *len).max().unwrap_or(0)
}

/// Whether each file starts at a multiple of `size`, and is no longer than `size`. A crash can leave a shorter file.
fn fits(size: u64, files: &[(i64, u64)]) -> bool {
    files
        .iter()
        .all(|(base, len)| *len <= size && base.unsigned_abs().is_multiple_of(size))
}

/// Prefers the configured size. Takes the longest file's length only if that fits the existing files and the configured
/// size does not.
fn log_file_size(config: &StoreConfig, disk: &dyn Disk) -> Result<u64, StoreError> {
    let files = log_files(config, disk)?;
    let longest = longest(&files);
    let configured = config.mapped_file_size_commit_log;
    Ok(if fits(configured, &files) || !fits(longest, &files) {
        configured
    } else {
        longest
    })
}

/// The file size of the consume queues in `folder`: the configured size if any file has it or there are no files,
/// otherwise the longest file's length.
///
/// Recovery erases the end of a file by shortening it for a moment, so a crash can leave it short. A single file's
/// length is therefore weak evidence. If only one file has the longest length, the configured size is kept as long as
/// it fits the files.
fn queue_file_size(disk: &dyn Disk, folder: &Path, configured: u64) -> Result<u64, StoreError> {
    let folders = |path: &Path| -> Result<_, StoreError> {
        let entries = list(disk, path)?.into_iter();
        Ok(entries.filter(|entry| entry.is_folder))
    };
    let mut files = Vec::new();
    for topic in folders(folder)? {
        let topic = folder.join(topic.name);
        for queue in folders(&topic)? {
            for file in list(disk, &topic.join(queue.name))? {
                if file.len == configured {
                    return Ok(configured);
                }
                files.extend(base_of(&file.name).map(|base| (base, file.len)));
            }
        }
    }
    let longest = longest(&files);
    let is_single = files.iter().filter(|(_, len)| *len == longest).count() == 1;
    Ok(if longest == 0 || is_single && fits(configured, &files) {
        configured
    } else {
        longest
    })
}

/// The key index's `(hash slots, entries)` per file: the configured numbers if any file has the matching length,
/// otherwise those inferred from a file's content.
fn index_sizes(config: &StoreConfig, disk: &dyn Disk) -> Result<(u32, u32), StoreError> {
    let folder = config.store_path_root_dir.join("index");
    let configured = (config.max_hash_slot_num, config.max_index_num);
    let files = list(disk, &folder)?;
    if files.iter().any(|file| file.len == index_len(configured)) {
        return Ok(configured);
    }
    let found = files.iter().find_map(|file| {
        let path = folder.join(&file.name);
        find_index_sizes(file.len, || read_all(&disk.open(&path).ok()?).ok())
    });
    Ok(found.unwrap_or(configured))
}
