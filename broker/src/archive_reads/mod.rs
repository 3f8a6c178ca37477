//! Reads messages from the archive. The store's reader calls this service for offsets that its local queues no longer
//! have.

mod holes;
mod search;
mod times;
mod waits;

use std::collections::BTreeMap;
use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
pub(crate) use holes::Hole;
use minimq_archive::{Block, Entry, Reader, ReaderStats, Segment, SpillSpace, Storage, Topic};
use minimq_store::read::archived::{Archive, ArchivedRecord};
use minimq_store::{Blocking, GetRequest, ReadError, Store, StoreError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use waits::BlockingReads;
pub(crate) use waits::archive_timeout_error;

use crate::base::Mutex;
use crate::config::BrokerConfig;
use crate::state::{ArchiveTable, LowWatermarks, Tables};

/// How long a caller waits for a read. The read goes on afterwards, so the next attempt finds its result in the cache.
pub(crate) const ARCHIVE_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Blocks that spill to disk may use only 1/16 of the free space, because the commit log has priority.
const FREE_BYTES_PER_SPILLED_BYTE: u64 = 16;

/// The store owns this service, so a strong reference back to the store would be a cycle.
#[derive(Debug)]
pub(crate) struct ArchiveReads {
    /// `None` without `archiveLocation`.
    reader: Option<Reader>,
    archived: Arc<ArchiveTable>,
    low_watermarks: Arc<LowWatermarks>,
    stopping: CancellationToken,
    waits: BlockingReads,
    stats_wait_budget: Mutex<times::WaitBudget>,
    /// The last hole found in each topic.
    holes: Mutex<BTreeMap<String, Hole>>,
}

impl ArchiveReads {
    pub(crate) fn new(
        storage: Option<Storage>,
        config: &BrokerConfig,
        store: Weak<Store>,
        tables: &Tables,
        stopping: CancellationToken,
    ) -> Self {
        let cache_bytes = config.archive.cache_bytes.0 as usize;
        let free_bytes = move || {
            store
                .upgrade()
                .map_or(0, |store| store.free_log_bytes().max(0) as u64)
        };
        let space = SpillSpace {
            folder: config.store.store_path_root_dir.clone(),
            max_bytes: Box::new(move || free_bytes() / FREE_BYTES_PER_SPILLED_BYTE),
        };
        Self {
            reader: storage.map(|storage| Reader::with_spill(storage, cache_bytes, Some(space))),
            archived: tables.archived.clone(),
            low_watermarks: tables.low_watermarks.clone(),
            stopping,
            waits: BlockingReads::default(),
            stats_wait_budget: Mutex::default(),
            holes: Mutex::default(),
        }
    }

    pub(crate) fn stats(&self) -> ReaderStats {
        self.reader.as_ref().map(Reader::stats).unwrap_or_default()
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.reader.as_ref()?.failure()
    }

    pub(crate) fn cache_warning(&self) -> Option<String> {
        let text = "archived messages are downloaded several times, because the cache is too small: raise \
                    archiveCacheBytes to 2 MiB for each queue that is read at once, and restart the broker";
        self.reader
            .as_ref()?
            .is_thrashing()
            .then(|| text.to_owned())
    }

    /// Loads the messages at this offset into the cache, so that a consumer's next read does not block.
    pub(crate) async fn load(
        &self,
        topic: &str,
        queue_id: i32,
        offset: i64,
        deadline: Instant,
    ) -> io::Result<()> {
        // Check the deadline even if the load would finish at once. With a cache that is far too small, the block may
        // be evicted before it is read, so the caller would repeat the load for ever.
        if Instant::now() >= deadline {
            return Err(archive_timeout_error());
        }
        let loading = self.unless_stopping(self.stream_from(topic, queue_id, offset));
        let loaded = tokio::time::timeout_at(deadline, loading).await;
        loaded.map_err(|_| archive_timeout_error())?.map(drop)
    }

    async fn unless_stopping<T>(&self, read: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            result = read => result,
            () = self.stopping.cancelled() => Err(io::Error::other("the broker is stopping")),
        }
    }

    fn block_on_read<T>(
        &self,
        timeout: Duration,
        read: impl Future<Output = io::Result<T>>,
    ) -> Result<T, StoreError> {
        let progress = || self.stats().read_bytes;
        self.waits
            .wait(timeout, progress, self.unless_stopping(read))
            .map_err(StoreError::Archive)
    }

    fn reader(&self) -> io::Result<&Reader> {
        self.reader.as_ref().ok_or_else(|| {
            io::Error::other(
                "these messages are archived, but this broker has no archiveLocation: set it, and restart the broker",
            )
        })
    }

    /// The segments above a topic's low watermark. Expired segments are left out, so that damage to them cannot stop
    /// readers.
    pub(crate) fn unexpired<'a>(&self, name: &'a str, segments: &'a [Segment]) -> Topic<'a> {
        let low_watermark = self.low_watermarks.log_offset(name);
        Topic {
            name,
            segments: &segments[segments.partition_point(|segment| segment.to <= low_watermark)..],
        }
    }

    /// Like `block_from`, and also prefetches the following blocks for a sequential reader.
    async fn stream_from(
        &self,
        name: &str,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<Arc<Block>>> {
        let segments = &self.archived.segments(name);
        let read = self
            .reader()?
            .stream_from(self.unexpired(name, segments), queue_id, offset);
        let position = Hole { queue_id, offset };
        self.read_unless_in_hole(name, position, read).await
    }

    /// The block with the first record at or after a queue offset. Fails if that would skip a hole.
    async fn block_from(
        &self,
        name: &str,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<Arc<Block>>> {
        let segments = &self.archived.segments(name);
        let read = self
            .reader()?
            .block_from(self.unexpired(name, segments), queue_id, offset);
        let position = Hole { queue_id, offset };
        self.read_unless_in_hole(name, position, read).await
    }

    async fn record_in_queue(
        &self,
        topic: &str,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<ArchivedRecord>> {
        let Some(block) = self.block_from(topic, queue_id, offset).await? else {
            return Ok(None);
        };
        let entry = block
            .entries_from(offset)
            .first()
            .filter(|entry| entry.offset == offset);
        Ok(entry.map(|entry| record_of(&block, entry)))
    }
}

impl Archive for ArchiveReads {
    fn offsets(&self, topic: &str, queue_id: i32) -> Range<i64> {
        let listed = self
            .archived
            .with_entry(topic, |entry| entry.queues.get(&queue_id).cloned());
        match listed.flatten() {
            Some(offsets) => {
                offsets
                    .start
                    .max(self.low_watermarks.first_queue_offset(topic, queue_id))
                    ..offsets.end
            }
            None => 0..0,
        }
    }

    /// Whether this log offset is in the topic's *restored range*, whose messages `--restore-archive` has removed from
    /// the local queues.
    fn replaces(&self, topic: &str, log_offset: i64) -> bool {
        let restored = self
            .archived
            .with_entry(topic, |entry| entry.restored.clone());
        restored
            .flatten()
            .is_some_and(|log_range| log_range.contains(&log_offset))
    }

    fn scan(
        &self,
        request: &GetRequest<'_>,
        blocking: Blocking,
        visit: &mut dyn FnMut(ArchivedRecord) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let offset = request.offset.get();
        let read = async {
            // Only a consumer's read gets read-ahead. The broker's own lookups of a single message are recognised by a
            // `max_bytes` of 1.
            if request.max_bytes > 1 {
                self.stream_from(request.topic, request.queue_id, offset)
                    .await
            } else {
                self.block_from(request.topic, request.queue_id, offset)
                    .await
            }
        };
        let block = match blocking {
            Blocking::Allowed => self.block_on_read(ARCHIVE_READ_TIMEOUT, read)?,
            Blocking::Refused => read
                .now_or_never()
                .ok_or(ReadError::WouldBlock)?
                .map_err(StoreError::Archive)?,
        };
        if let Some(block) = block {
            let mut entries = block.entries_from(offset).iter();
            let _ = entries.try_for_each(|entry| visit(record_of(&block, entry)));
        }
        Ok(())
    }

    fn record(
        &self,
        topic: &str,
        queue_id: i32,
        offset: i64,
    ) -> Result<Option<ArchivedRecord>, StoreError> {
        self.block_on_read(
            ARCHIVE_READ_TIMEOUT,
            self.record_in_queue(topic, queue_id, offset),
        )
    }

    fn first_since(
        &self,
        name: &str,
        queue_id: i32,
        time_ms: i64,
    ) -> Result<Option<i64>, StoreError> {
        let segments = &self.archived.segments(name);
        let topic = self.unexpired(name, segments);
        // If the time precedes the whole archive, answer without a storage request, so that the query also works during
        // an outage. A new consumer makes this query to learn whether a queue began after a given time, and would skip
        // to the queue's end if the query failed.
        if topic
            .segments
            .first()
            .is_some_and(|first| time_ms <= first.first_ms)
        {
            return Ok(Some(self.offsets(name, queue_id).start));
        }
        self.block_on_read(ARCHIVE_READ_TIMEOUT, async {
            self.reader()?.first_since(topic, queue_id, time_ms).await
        })
    }
}

fn record_of(block: &Block, entry: &Entry) -> ArchivedRecord {
    ArchivedRecord {
        offset: entry.offset,
        log_offset: entry.log_offset,
        stored_ms: entry.stored_ms,
        bytes: block.record(entry),
    }
}
