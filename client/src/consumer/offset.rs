//! Offsets of a consumer: where it starts (`RebalancePushImpl` of RocketMQ 4.9.8) and where its offsets are stored.
//! Brokers store them, except for broadcast consumers, which use a file (`LocalFileOffsetStore` of RocketMQ 4.9.8).

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use minimq_protocol::body::{LocalOffsetTable, MessageQueue};
use minimq_protocol::name;
use parking_lot::Mutex;

use super::settings::StartFrom;
use crate::core::Core;
use crate::error::{Error, Result};
use crate::queue_offsets::{Source, store_offset};

/// Time for a request about offsets.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// Where offsets are stored.
#[derive(Debug)]
pub(crate) enum OffsetStore {
    Broker,
    File(Arc<FileOffsets>),
}

impl OffsetStore {
    /// The stored offset. `None` only if there certainly is none.
    pub(crate) async fn read(
        &self,
        core: &Core,
        group: &str,
        queue: &MessageQueue,
    ) -> Result<Option<i64>> {
        match self {
            Self::Broker => {
                let addr = core
                    .master_or_slave(&queue.topic, &queue.broker_name)
                    .await?;
                core.stored_offset(&addr, group, queue, TIMEOUT).await
            }
            Self::File(file) => Ok(file.read(queue)),
        }
    }

    /// Stores an offset. `answered` waits until the broker has confirmed it.
    pub(crate) async fn commit(
        &self,
        core: &Core,
        group: &str,
        queue: &MessageQueue,
        offset: i64,
        answered: bool,
    ) -> Result<()> {
        match self {
            Self::Broker => {
                let addr = core
                    .master_or_slave(&queue.topic, &queue.broker_name)
                    .await?;
                let request = store_offset(group, queue, offset);
                match answered {
                    true => core.call(&addr, request, TIMEOUT).await.map(drop),
                    false => Ok(core.remoting.oneway(&addr, request).await?),
                }
            }
            Self::File(file) => {
                file.set(queue, offset);
                Ok(())
            }
        }
    }

    /// Writes offsets that are only in memory.
    pub(crate) async fn flush(&self) -> Result<()> {
        match self {
            Self::Broker => Ok(()),
            Self::File(file) => file.flush().await,
        }
    }
}

/// The offset at which a consumer starts in a queue. `is_added`: the queue has appeared while the consumer ran.
pub(crate) async fn start_offset(
    core: &Arc<Core>,
    store: &OffsetStore,
    group: &str,
    queue: &MessageQueue,
    (from, is_added): (StartFrom, bool),
) -> Result<Start> {
    match store.read(core, group, queue).await? {
        // A broker also answers 0 if it has no offset, and the queue is young.
        Some(offset) if offset >= 0 => Ok(Start {
            offset,
            is_stored: offset > 0,
        }),
        _ => {
            let is_broker = matches!(store, OffsetStore::Broker);
            let is_new = is_added
                || from != StartFrom::Beginning
                    && is_broker
                    && is_at_added_broker(core, group, queue).await;
            let offset = first_offset(
                core,
                queue,
                if is_new { StartFrom::Beginning } else { from },
            )
            .await?;
            Ok(Start {
                offset,
                is_stored: false,
            })
        }
    }
}

/// Where a consumer starts in a queue.
pub(crate) struct Start {
    pub(crate) offset: i64,
    pub(crate) is_stored: bool,
}

/// Whether the group has offsets of this topic at another broker, and this queue began after what it has consumed there. The
/// offsets alone could be those that another member of a new group has just stored.
async fn is_at_added_broker(core: &Arc<Core>, group: &str, queue: &MessageQueue) -> bool {
    let Ok(route) = core.route(&queue.topic).await else {
        return false;
    };
    let admin = crate::Admin::new(core.clone());
    for (_, addr) in route
        .each_broker()
        .filter(|(broker, _)| *broker != queue.broker_name)
    {
        let is_before = async {
            let stats = admin
                .consume_stats_at(addr, group, Some(&queue.topic))
                .await
                .ok()?;
            let (other, offsets) = stats
                .offset_table
                .iter()
                .max_by_key(|(_, offsets)| offsets.last_timestamp)?;
            core.stored_offset(addr, group, other, TIMEOUT)
                .await
                .ok()?
                .filter(|offset| *offset > 0)?;
            let after = core
                .offset_at(Source::Master, queue, offsets.last_timestamp, None, TIMEOUT)
                .await
                .ok()?;
            Some(after <= core.min_offset(Source::Master, queue, TIMEOUT).await.ok()?)
        };
        if is_before.await == Some(true) {
            return true;
        }
    }
    false
}

async fn first_offset(core: &Core, queue: &MessageQueue, from: StartFrom) -> Result<i64> {
    let retry = queue.topic.starts_with(name::RETRY_PREFIX);
    match from {
        StartFrom::Beginning => Ok(0),
        // Messages that are retried must all be consumed, even if the group starts at the end of its topics.
        StartFrom::End | StartFrom::Time(_) if retry => Ok(0),
        StartFrom::End => core.max_offset(Source::Master, queue, TIMEOUT).await,
        StartFrom::Time(timestamp) => {
            core.offset_at(Source::Master, queue, timestamp, None, TIMEOUT)
                .await
        }
    }
}

/// The file `offsets.json` of a group. Its path does not contain the client's address, so that the offsets remain
/// when the address changes.
#[derive(Debug)]
pub(crate) struct FileOffsets {
    path: PathBuf,
    state: Mutex<FileState>,
    /// Locked while the file is written. Two writes at the same time could damage it, or leave older offsets in it.
    writing: Mutex<()>,
}

#[derive(Debug)]
struct FileState {
    offsets: BTreeMap<MessageQueue, i64>,
    changed: bool,
}

impl FileOffsets {
    /// Reads `<dir>/<group>/offsets.json`, or its backup if the file is missing or damaged.
    pub(crate) async fn open(dir: &Path, group: &str) -> Result<Arc<Self>> {
        let path = dir.join(group).join("offsets.json");
        let read_path = path.clone();
        let read = tokio::task::spawn_blocking(move || read_file(&read_path));
        let offsets = read
            .await
            .map_err(io::Error::other)
            .and_then(|read| read)
            .map_err(|source| Error::io(format!("reading {}", path.display()), source))?;
        Ok(Arc::new(Self {
            path,
            state: Mutex::new(FileState {
                offsets,
                changed: false,
            }),
            writing: Mutex::default(),
        }))
    }

    fn read(&self, queue: &MessageQueue) -> Option<i64> {
        self.state.lock().offsets.get(queue).copied()
    }

    fn set(&self, queue: &MessageQueue, offset: i64) {
        let mut state = self.state.lock();
        if state.offsets.insert(queue.clone(), offset) != Some(offset) {
            state.changed = true;
        }
    }

    async fn flush(self: &Arc<Self>) -> Result<()> {
        let file = self.clone();
        let written = tokio::task::spawn_blocking(move || file.write());
        let written = written.await.map_err(io::Error::other);
        written
            .and_then(|written| written)
            .map_err(|source| Error::io(format!("writing {}", self.path.display()), source))
    }

    /// Writes the file if something has changed. Dropping the future does not interrupt the write.
    fn write(&self) -> io::Result<()> {
        let _alone = self.writing.lock();
        let table = {
            let mut state = self.state.lock();
            if !std::mem::take(&mut state.changed) {
                return Ok(());
            }
            LocalOffsetTable {
                offset_table: state.offsets.clone(),
            }
        };
        let written = write_file(&self.path, &table.to_json_pretty(LocalOffsetTable::WIRE));
        if written.is_err() {
            self.state.lock().changed = true;
        }
        written
    }
}

fn backup(path: &Path) -> PathBuf {
    path.with_extension("json.bak")
}

fn read_file(path: &Path) -> io::Result<BTreeMap<MessageQueue, i64>> {
    let mut broken = None;
    for path in [path.to_owned(), backup(path)] {
        match std::fs::read(&path) {
            Ok(bytes) if bytes.is_empty() => {}
            Ok(bytes) => match LocalOffsetTable::from_json(&bytes) {
                Ok(table) => return Ok(table.offset_table),
                Err(error) => broken = Some(io::Error::other(error)),
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => broken = Some(error),
        }
    }
    match broken {
        Some(error) => Err(error),
        None => Ok(BTreeMap::new()),
    }
}

/// Writes a new file and keeps the old one as backup. The file is complete at every moment.
fn write_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    use std::io::Write;
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir)?;
    }
    let temporary = path.with_extension("json.tmp");
    let mut file = std::fs::File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    if path.exists() {
        std::fs::copy(path, backup(path))?;
    }
    std::fs::rename(&temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn offsets_written_at_the_same_time_leave_the_last_ones() {
        let dir = tempfile::tempdir().unwrap();
        let queue = MessageQueue::new("t", "b", 3);
        let file = FileOffsets::open(dir.path(), "g").await.unwrap();
        let writes = (1..=200).map(|offset| {
            let (file, queue) = (file.clone(), queue.clone());
            tokio::spawn(async move {
                file.set(&queue, offset);
                file.flush().await
            })
        });
        for write in writes.collect::<Vec<_>>() {
            write.await.unwrap().unwrap();
        }
        let anew = FileOffsets::open(dir.path(), "g").await.unwrap();
        assert_eq!(anew.read(&queue), file.read(&queue));
    }

    #[tokio::test]
    async fn offsets_outlive_their_process_and_a_broken_file() {
        let dir = tempfile::tempdir().unwrap();
        let queue = MessageQueue::new("t", "b", 3);
        let file = FileOffsets::open(dir.path(), "g").await.unwrap();
        assert_eq!(file.read(&queue), None);
        for offset in [7, 8] {
            file.set(&queue, offset);
            file.flush().await.unwrap();
        }
        assert_eq!(
            FileOffsets::open(dir.path(), "g")
                .await
                .unwrap()
                .read(&queue),
            Some(8)
        );
        std::fs::write(dir.path().join("g/offsets.json"), "{").unwrap();
        assert_eq!(
            FileOffsets::open(dir.path(), "g")
                .await
                .unwrap()
                .read(&queue),
            Some(7)
        );
        std::fs::write(dir.path().join("g/offsets.json.bak"), "{").unwrap();
        assert!(FileOffsets::open(dir.path(), "g").await.is_err());
    }
}
