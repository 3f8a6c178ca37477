//! The folders that hold the commit log's files (`MappedFileQueue` of RocketMQ 4.9.8).
//!
//! All files have the same `size`. Each is named after its `base`, the log offset of its first byte.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::descriptor::Descriptor;
use super::file::LogFile;
use crate::config::StoreConfig;
use crate::error::StoreError;
use crate::io::{Disk, DiskFile, Space};

/// A folder whose disk usage exceeds this percentage gets no new files, unless all folders exceed it.
const AVOID_ABOVE_PERCENT: u64 = 85;

#[derive(Clone, Debug)]
pub(crate) struct LogFolders {
    writable: Vec<PathBuf>,
    read_only: Vec<PathBuf>,
}

impl LogFolders {
    pub(crate) fn from_config(config: &StoreConfig) -> Self {
        let read_only = config.read_only_commit_log_store_paths.clone();
        let mut writable = config.commit_log_paths();
        writable.retain(|path| !read_only.contains(path));
        writable.sort();
        writable.dedup();
        Self {
            writable,
            read_only,
        }
    }

    pub(crate) fn writable(&self) -> &[PathBuf] {
        &self.writable
    }

    /// The writable folders take turns, except for those above `AVOID_ABOVE_PERCENT`. `None` if no folder is writable.
    pub(crate) fn path_for_new_file(
        &self,
        disk: &dyn Disk,
        base: i64,
        size: i64,
    ) -> Option<PathBuf> {
        let has_room = |path: &&PathBuf| {
            disk.space(path)
                .is_ok_and(|space| used_percent(space) <= AVOID_ABOVE_PERCENT)
        };
        let with_room: Vec<_> = match self.writable.as_slice() {
            [only] => vec![only],
            all => all.iter().filter(has_room).collect(),
        };
        let folders = if with_room.is_empty() {
            self.writable.iter().collect()
        } else {
            with_room
        };
        let index = usize::try_from(base / size)
            .unwrap_or(0)
            .checked_rem(folders.len())?;
        folders
            .get(index)
            .map(|folder| folder.join(file_name(base)))
    }

    /// All files, sorted by offset. A file that is too short, because a crash interrupted its creation, is filled
    /// with zeros and listed in `extended`.
    pub(crate) fn load(
        &self,
        disk: &Arc<dyn Disk>,
        size: i64,
        extended: &mut Vec<PathBuf>,
    ) -> Result<Vec<Arc<LogFile>>, StoreError> {
        let mut found = Vec::new();
        for folder in self.writable.iter().chain(&self.read_only) {
            for entry in disk
                .list(folder)
                .map_err(|error| StoreError::io(folder, "list", error))?
            {
                let path = folder.join(&entry.name);
                match base_of(&entry.name) {
                    Some(base) if !entry.is_folder => found.push((base, entry.len, path)),
                    _ => {
                        tracing::warn!(path = %path.display(), "not a file of the commit log: left alone")
                    }
                }
            }
        }
        found.sort();
        check_files(&found, size)?;
        found
            .into_iter()
            .map(|(base, len, path)| {
                let file = disk.open(&path).map_err(|error| StoreError::io(&path, "open", error))?;
                if len < size as u64 {
                    tracing::warn!(path = %path.display(), len, size, "commit-log file is short: extended with zeros");
                    file.set_len(size as u64).map_err(|error| StoreError::io(&path, "extend", error))?;
                    file.allocate(0, size as u64).map_err(|error| StoreError::io(&path, "allocate", error))?;
                    extended.push(path.clone());
                }
                Ok(Arc::new(log_file(disk, base, size, path, file)))
            })
            .collect()
    }
}

fn log_file(
    disk: &Arc<dyn Disk>,
    base: i64,
    size: i64,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
) -> LogFile {
    let reopen = {
        let (disk, path) = (Arc::clone(disk), path.clone());
        Box::new(move || disk.open(&path))
    };
    let descriptor = Descriptor::new(file, disk.file_caches().log, reopen);
    LogFile::new(base, size, path, Arc::new(descriptor))
}

/// Fails if the files were written with a file size other than `size`, or if two have the same base. `found` holds
/// (base, length, path) for each file, sorted.
fn check_files(found: &[(i64, u64, PathBuf)], size: i64) -> Result<(), StoreError> {
    let mut previous: Option<(i64, u64)> = None;
    for (base, len, path) in found {
        // A short file alone is not an error, since a crash can leave one. But if the next file starts exactly at its
        // end, the log was written with a smaller file size.
        let follows_shorter_file = previous.is_some_and(|(previous_base, previous_len)| {
            previous_len < size as u64 && previous_base + previous_len as i64 == *base
        });
        if *len > size as u64 || base % size != 0 || follows_shorter_file {
            let key = "mappedFileSizeCommitLog";
            return Err(StoreError::FileSize {
                path: path.clone(),
                len: *len,
                expected: size as u64,
                key,
            });
        }
        if previous.is_some_and(|(previous_base, _)| previous_base == *base) {
            return Err(StoreError::StrayFile {
                path: path.clone(),
                reason: "another folder has a file of this name",
            });
        }
        previous = Some((*base, *len));
    }
    Ok(())
}

/// The disk usage in percent, rounded up. As in `df`, the space reserved for root does not count as capacity.
pub(crate) fn used_percent(space: Space) -> u64 {
    let used = space.total.saturating_sub(space.free);
    let capacity = used.saturating_add(space.usable);
    if capacity == 0 {
        0
    } else {
        used.saturating_mul(100).div_ceil(capacity)
    }
}

/// How many bytes have to be freed so that [`used_percent`] is at most `percent`.
pub(crate) fn bytes_above(space: Space, percent: u64) -> u64 {
    let used = space.total.saturating_sub(space.free);
    let allowed = used.saturating_add(space.usable).saturating_mul(percent) / 100;
    used.saturating_sub(allowed)
}

/// How many bytes can be written until [`used_percent`] is above `percent`.
pub(crate) fn bytes_below(space: Space, percent: u64) -> u64 {
    let used = space.total.saturating_sub(space.free);
    let allowed = used.saturating_add(space.usable).saturating_mul(percent) / 100;
    allowed.saturating_sub(used)
}

pub(crate) fn file_name(base: i64) -> String {
    format!("{base:020}")
}

pub(crate) fn base_of(name: &str) -> Option<i64> {
    let is_log_file_name = name.len() >= 20 && name.bytes().all(|byte| byte.is_ascii_digit());
    is_log_file_name.then(|| name.parse().ok()).flatten()
}

/// Creates a zero-filled file of `size` bytes, and syncs both the file and its folder.
pub(crate) fn create(
    disk: &Arc<dyn Disk>,
    path: &Path,
    base: i64,
    size: i64,
) -> Result<LogFile, StoreError> {
    let folder = path.parent().unwrap_or(Path::new("."));
    let file = disk
        .create(path)
        .map_err(|error| StoreError::io(path, "create", error))?;
    let created = (|| {
        file.set_len(0)
            .map_err(|error| StoreError::io(path, "empty", error))?;
        // Fail early if the file cannot fit. Attempting the allocation would briefly use up the remaining space, and
        // concurrent writes to the consume queues or the key index might fail.
        if disk
            .space(folder)
            .is_ok_and(|space| space.total > 0 && space.usable < size as u64)
        {
            let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
            return Err(StoreError::io(path, "allocate", full));
        }
        file.allocate(0, size as u64)
            .map_err(|error| StoreError::io(path, "allocate", error))?;
        file.sync_data()
            .map_err(|error| StoreError::io(path, "sync", error))?;
        disk.sync_folder(folder)
            .map_err(|error| StoreError::io(folder, "sync", error))
    })();
    if let Err(error) = created {
        // Frees the space of the incomplete file.
        let _ = file.set_len(0);
        let _ = disk.remove_file(path);
        return Err(error);
    }
    Ok(log_file(disk, base, size, path.to_owned(), file))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::SimulatedDisk;

    fn shared(disk: &SimulatedDisk) -> Arc<dyn Disk> {
        Arc::new(disk.clone())
    }

    fn folders(paths: &[&str], read_only: &[&str]) -> LogFolders {
        let mut config = StoreConfig::new("/s");
        config.store_path_commit_log = paths.iter().map(PathBuf::from).collect();
        config.read_only_commit_log_store_paths = read_only.iter().map(PathBuf::from).collect();
        LogFolders::from_config(&config)
    }

    #[test]
    fn files_are_spread_over_the_writable_folders_in_turn() {
        let disk = SimulatedDisk::new();
        let folders = folders(&["/c", "/a", "/b"], &["/b"]);
        let place = |base| folders.path_for_new_file(&disk, base, 100).unwrap();
        assert_eq!(place(0), Path::new("/a/00000000000000000000"));
        assert_eq!(place(100), Path::new("/c/00000000000000000100"));
        assert_eq!(place(200), Path::new("/a/00000000000000000200"));
    }

    #[test]
    fn files_of_all_folders_are_loaded_in_the_order_of_their_offsets() {
        let disk = SimulatedDisk::new();
        for (path, len) in [
            ("/b/00000000000000000000", 1024),
            ("/a/00000000000000001024", 1024),
        ] {
            disk.put(Path::new(path), vec![0; len]);
        }
        let files = folders(&["/a"], &["/b"])
            .load(&shared(&disk), 1024, &mut Vec::new())
            .unwrap();
        assert_eq!(
            files.iter().map(|file| file.base).collect::<Vec<_>>(),
            [0, 1024]
        );
    }

    #[test]
    fn a_short_file_is_extended_with_zeros() {
        let disk = SimulatedDisk::new();
        let path = Path::new("/a/00000000000000000000");
        disk.put(path, vec![7; 300]);
        let mut extended = Vec::new();
        folders(&["/a"], &[])
            .load(&shared(&disk), 1024, &mut extended)
            .unwrap();
        assert_eq!(extended, [path]);
        let content = disk.content(path).unwrap();
        assert_eq!(
            (content.len(), &content[..300], &content[300..]),
            (1024, &[7; 300][..], &[0; 724][..])
        );
    }

    #[test]
    fn files_made_with_another_size_are_refused_and_left_as_they_are() {
        for (name, len) in [
            ("00000000000000000000", 2048),
            ("00000000000000000512", 512),
        ] {
            let disk = SimulatedDisk::new();
            let path = Path::new("/a").join(name);
            disk.put(&path, vec![0; len]);
            let error = folders(&["/a"], &[])
                .load(&shared(&disk), 1024, &mut Vec::new())
                .unwrap_err();
            assert!(matches!(error, StoreError::FileSize { .. }), "{error}");
            assert_eq!(disk.content(&path).unwrap().len(), len);
        }
    }

    #[test]
    fn no_file_is_created_if_the_disk_has_no_room_for_it() {
        let disk = SimulatedDisk::new();
        let path = Path::new("/a/00000000000000000000");
        disk.create_folder(Path::new("/a")).unwrap();
        disk.set_capacity(Some(1023));
        let error = create(&shared(&disk), path, 0, 1024)
            .unwrap_err()
            .to_string();
        assert!(error.contains("allocate"), "{error}");
        // No allocation was attempted, and no file is left.
        assert_eq!((disk.refused(), disk.paths().len()), (0, 0));
        // Space that is reserved for root is not usable: 1124 - 101 bytes are one too few.
        disk.set_capacity(Some(1124));
        disk.set_reserved(101);
        create(&shared(&disk), path, 0, 1024).unwrap_err();
        assert_eq!(disk.refused(), 0);
        disk.set_reserved(100);
        create(&shared(&disk), path, 0, 1024).unwrap();
    }

    #[test]
    fn use_of_a_disk_is_rounded_up_to_whole_percent() {
        assert_eq!(
            used_percent(Space {
                total: 1000,
                free: 499,
                usable: 499
            }),
            51
        );
        assert_eq!(
            used_percent(Space {
                total: 1000,
                free: 500,
                usable: 0
            }),
            100
        );
        assert_eq!(used_percent(Space::default()), 0);
    }
}
