//! Stores the offsets of a broadcast consumer in a local file, in the format of `LocalFileOffsetStore` of RocketMQ
//! 4.9.8.
//!
//! Each member of the group on a machine has its own file in the group's folder, and locks it. No path contains the
//! client's address, so the offsets survive a change of address.
//!
//! | file | used by |
//! |---|---|
//! | `offsets@NAME.json` | the member with the instance name `NAME` |
//! | `offsets.json`, `offsets-2.json`, … | unnamed members; each takes the first file that is not locked |
//! | `inherited.json` | new members, as initial offsets; a copy of the file that all members shared up to 0.1.2 |

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use minimq_protocol::body::{LocalOffsetTable, MessageQueue};
use parking_lot::Mutex;

use crate::error::{Error, Result};
use crate::system::clock::now_ms;

/// How far a file's modification time may lag behind the system clock.
const FILE_TIME_LAG_MS: i64 = 20;

#[derive(Clone, Copy)]
pub(super) struct OffsetEntry {
    pub(super) offset: i64,
    /// The consumer reached `offset` no later than this time, in ms since 1970.
    pub(super) written_ms: i64,
}

pub(super) struct OffsetFile {
    path: PathBuf,
    lock: File,
    state: Mutex<State>,
    /// Serialises writes. Concurrent writes could damage the file, or leave older offsets in it.
    write_lock: Arc<tokio::sync::Mutex<()>>,
}

struct State {
    entries: BTreeMap<MessageQueue, OffsetEntry>,
    is_dirty: bool,
}

impl OffsetFile {
    /// `starts_at_end` says that the consumer starts at a queue's end if it has no offset there. If such a consumer has
    /// no file yet, it may copy the offsets of the most recently stopped member, so that a restart under a new name
    /// skips no messages.
    pub(super) async fn open(
        folder: PathBuf,
        instance: Option<String>,
        starts_at_end: bool,
    ) -> Result<Arc<Self>> {
        let operation = format!(
            "opening the broadcast offsets in {} (see ClientBuilder::offset_dir)",
            folder.display()
        );
        run_blocking(operation, move || {
            Self::open_blocking(&folder, instance.as_deref(), starts_at_end)
        })
        .await
    }

    fn open_blocking(
        folder: &Path,
        instance: Option<&str>,
        starts_at_end: bool,
    ) -> io::Result<Arc<Self>> {
        std::fs::create_dir_all(folder)?;
        // Members that start together choose their files one after another.
        let folder_lock = File::create(folder.join("folder.lock"))?;
        folder_lock.lock()?;
        let (legacy_shared, inherited) =
            (folder.join("offsets.json"), folder.join("inherited.json"));
        // In releases up to 0.1.2, all members shared `offsets.json`, without a lock file. One member is about to claim
        // that file, so keep a copy from which the others can start.
        if file_or_backup_exists(&legacy_shared) && !legacy_shared.with_extension("lock").exists() {
            write_file(&inherited, read_file(&legacy_shared)?)?;
        }
        let (path, lock) = claim(folder, instance)?;
        // `read_file` returns no offsets if `inherited` does not exist.
        let source = if file_or_backup_exists(&path) {
            path.clone()
        } else if inherited.exists() || !starts_at_end {
            inherited
        } else {
            // This may be a restart of a member whose instance name changes with each start.
            last_stopped_member_file(folder)?.unwrap_or(inherited)
        };
        // The file has no timestamps, but its offsets were reached before it was last modified.
        let since_1970 = modified(&source).and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let written_ms =
            since_1970.map_or_else(now_ms, |time| time.as_millis() as i64 + FILE_TIME_LAG_MS);
        let offsets = read_file(&source)?;
        if source != path {
            write_file(&path, offsets.clone())?;
        }
        let entries = offsets
            .into_iter()
            .map(|(queue, offset)| (queue, OffsetEntry { offset, written_ms }))
            .collect();
        let state = Mutex::new(State {
            entries,
            is_dirty: false,
        });
        Ok(Arc::new(Self {
            path,
            lock,
            state,
            write_lock: Arc::default(),
        }))
    }

    /// Unlocks the file for the next member, even if handles to this consumer still exist.
    pub(super) fn close(&self) {
        if let Err(error) = self.lock.unlock() {
            tracing::warn!(%error, "{} stays locked until the consumer is dropped", self.path.display());
        }
    }

    pub(super) fn read(&self, queue: &MessageQueue) -> Option<OffsetEntry> {
        self.state.lock().entries.get(queue).copied()
    }

    pub(super) fn has_topic(&self, topic: &str) -> bool {
        self.state
            .lock()
            .entries
            .keys()
            .any(|queue| queue.topic == topic)
    }

    /// Returns when the offset is on disk. Concurrent calls share one write, which completes even if they are
    /// cancelled.
    pub(super) async fn write(self: &Arc<Self>, queue: &MessageQueue, offset: i64) -> Result<()> {
        if self.read(queue).is_none_or(|entry| entry.offset != offset) {
            let mut state = self.state.lock();
            state.entries.insert(
                queue.clone(),
                OffsetEntry {
                    offset,
                    written_ms: now_ms(),
                },
            );
            state.is_dirty = true;
        }
        let write_guard = self.write_lock.clone().lock_owned().await;
        let offsets = {
            let mut state = self.state.lock();
            // If nothing is dirty, an earlier write has already stored this offset.
            if !std::mem::take(&mut state.is_dirty) {
                return Ok(());
            }
            state
                .entries
                .iter()
                .map(|(queue, entry)| (queue.clone(), entry.offset))
                .collect()
        };
        let file = self.clone();
        run_blocking(format!("writing {}", self.path.display()), move || {
            let _write_guard = write_guard;
            write_file(&file.path, offsets).inspect_err(|_| file.state.lock().is_dirty = true)
        })
        .await
    }
}

async fn run_blocking<T: Send + 'static>(
    operation: String,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T> {
    let result = tokio::task::spawn_blocking(work)
        .await
        .map_err(io::Error::other);
    result
        .flatten()
        .map_err(|source| Error::io(operation, source))
}

/// Chooses this member's offset file. Returns its path and its locked lock file.
fn claim(folder: &Path, instance: Option<&str>) -> io::Result<(PathBuf, File)> {
    if let Some(instance) = instance {
        let path = folder.join(format!("offsets@{}.json", escaped(instance)));
        let in_use = || {
            io::Error::other(format!(
                "a running member has the instance name {instance}; give each client its own"
            ))
        };
        let lock = try_lock(&path)?.ok_or_else(in_use)?;
        return Ok((path, lock));
    }
    let mut path = folder.join("offsets.json");
    let mut number = 1;
    loop {
        if let Some(lock) = try_lock(&path)? {
            return Ok((path, lock));
        }
        number += 1;
        if number == 2 {
            tracing::warn!(
                "several broadcast members without a name share {}, and may swap their offsets when they restart; name \
                 each with ClientBuilder::instance",
                folder.display()
            );
        }
        path = folder.join(format!("offsets-{number}.json"));
    }
}

/// Escapes an instance name so that different names give different files, even on a case-insensitive file system.
fn escaped(name: &str) -> String {
    let escape = |byte: u8| match byte {
        b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    name.bytes().map(escape).collect()
}

/// Locks an offset file, or returns `None` if it is in use. A separate lock file is needed because each write replaces
/// the offset file.
fn try_lock(path: &Path) -> io::Result<Option<File>> {
    let lock = File::create(path.with_extension("lock"))?;
    match lock.try_lock() {
        Ok(()) => Ok(Some(lock)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// The most recently modified offset file whose member is not running.
fn last_stopped_member_file(folder: &Path) -> io::Result<Option<PathBuf>> {
    let mut stopped = Vec::new();
    for entry in folder.read_dir()? {
        let path = entry?.path();
        if path.extension() == Some("json".as_ref())
            && let Some(lock) = try_lock(&path)?
        {
            lock.unlock()?;
            stopped.push(path);
        }
    }
    Ok(stopped.into_iter().max_by_key(|path| modified(path)))
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata()
        .and_then(|metadata| metadata.modified())
        .ok()
}

fn file_or_backup_exists(path: &Path) -> bool {
    path.exists() || backup_path(path).exists()
}

fn backup_path(path: &Path) -> PathBuf {
    path.with_extension("json.bak")
}

/// Reads the offsets, from the backup if the file is missing or damaged.
fn read_file(path: &Path) -> io::Result<BTreeMap<MessageQueue, i64>> {
    let mut last_error = None;
    for path in [path.to_owned(), backup_path(path)] {
        match std::fs::read(&path) {
            Ok(bytes) if bytes.is_empty() => {}
            Ok(bytes) => match LocalOffsetTable::from_json(&bytes) {
                Ok(table) => return Ok(table.offset_table),
                Err(error) => last_error = Some(io::Error::other(error)),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => last_error = Some(error),
        }
    }
    match last_error {
        Some(error) => Err(error),
        None => Ok(BTreeMap::new()),
    }
}

/// Replaces the file atomically, and keeps the old content as a backup unless it is damaged.
fn write_file(path: &Path, offset_table: BTreeMap<MessageQueue, i64>) -> io::Result<()> {
    use std::io::Write;
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    let temporary = path.with_extension("json.tmp");
    let mut file = std::fs::File::create(&temporary)?;
    file.write_all(&LocalOffsetTable { offset_table }.to_json_pretty(LocalOffsetTable::WIRE))?;
    file.sync_all()?;
    if let Ok(old) = std::fs::read(path)
        && LocalOffsetTable::from_json(&old).is_ok()
    {
        std::fs::write(backup_path(path), old)?;
    }
    std::fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue() -> MessageQueue {
        MessageQueue::new("t", "b", 3)
    }

    fn open(folder: &Path, instance: Option<&str>) -> Arc<OffsetFile> {
        let starts_at_end = true;
        OffsetFile::open_blocking(folder, instance, starts_at_end).unwrap()
    }

    fn offset_and_close(file: Arc<OffsetFile>) -> Option<i64> {
        file.close();
        file.read(&queue()).map(|entry| entry.offset)
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn offsets_written_at_the_same_time_leave_the_last_ones() {
        let dir = tempfile::tempdir().unwrap();
        let file = open(dir.path(), None);
        let writes = (1..=200).map(|offset| {
            let file = file.clone();
            tokio::spawn(async move { file.write(&queue(), offset).await })
        });
        for write in writes.collect::<Vec<_>>() {
            write.await.unwrap().unwrap();
        }
        assert_eq!(
            offset_and_close(file),
            offset_and_close(open(dir.path(), None))
        );
    }

    #[tokio::test]
    async fn offsets_outlive_their_process_and_a_broken_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = open(dir.path(), None);
        assert!(file.read(&queue()).is_none());
        for offset in [7, 8] {
            file.write(&queue(), offset).await.unwrap();
        }
        file.close();
        assert_eq!(offset_and_close(open(dir.path(), None)), Some(8));
        // The backup has the offset from before the last write.
        std::fs::write(dir.path().join("offsets.json"), "{").unwrap();
        assert_eq!(offset_and_close(open(dir.path(), None)), Some(7));
        std::fs::write(dir.path().join("offsets.json.bak"), "{").unwrap();
        assert!(OffsetFile::open_blocking(dir.path(), None, true).is_err());
    }

    #[tokio::test]
    async fn a_damaged_file_does_not_replace_the_backup() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("offsets.json");
        let file = open(dir.path(), None);
        for offset in [7, 8] {
            file.write(&queue(), offset).await.unwrap();
        }
        for (damage, offset) in [("{", 9), ("", 10)] {
            std::fs::write(&path, damage).unwrap();
            file.write(&queue(), offset).await.unwrap();
            std::fs::remove_file(&path).unwrap();
            assert_eq!(read_file(&path).unwrap()[&queue()], 7, "{damage:?}");
        }
    }

    #[tokio::test]
    async fn every_member_inherits_the_shared_file_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let legacy_content = r#"{"offsetTable":{{"brokerName":"b","queueId":3,"topic":"t"}:5}}"#;
        std::fs::write(dir.path().join("offsets.json"), legacy_content).unwrap();
        let mut running = Vec::new();
        for instance in [Some("a"), None, None, Some("A"), Some("../a")] {
            let file = open(dir.path(), instance);
            assert_eq!(file.path.parent(), Some(dir.path()));
            assert_eq!(file.read(&queue()).unwrap().offset, 5, "{instance:?}");
            file.write(&queue(), 9).await.unwrap();
            running.push(file);
        }
        let name_in_use = OffsetFile::open_blocking(dir.path(), Some("a"), true)
            .err()
            .unwrap();
        assert!(
            name_in_use.to_string().contains("instance name a"),
            "{name_in_use}"
        );
    }

    #[tokio::test]
    async fn a_new_name_continues_a_stopped_member_instead_of_starting_at_the_end() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), Some("pod-1"));
        first.write(&queue(), 4).await.unwrap();
        let while_first_runs = open(dir.path(), Some("pod-2"));
        assert!(while_first_runs.read(&queue()).is_none());
        first.close();
        assert_eq!(offset_and_close(open(dir.path(), Some("pod-3"))), Some(4));
        let from_beginning = OffsetFile::open_blocking(dir.path(), Some("pod-4"), false);
        assert_eq!(offset_and_close(from_beginning.unwrap()), None);
    }
}
