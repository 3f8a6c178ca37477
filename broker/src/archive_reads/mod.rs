//! Reads archived messages. The store's reader calls this service for the offsets that its queues lack.
//!
//! | module | what |
//! |---|---|
//! | `waits` | how threads wait for the archive, and for how long |
//! | `holes` | offsets that no segment has, at which readers stop |
//! | `search` | messages by log offset and by key |
//! | `times` | store times for statistics, which must not depend on the archive |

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
use minimq_archive::{Block, Entry, Reader, ReaderStats, Segment, SpillSpace, Storage, Topic};
use minimq_store::internal::{Archive, ArchivedRecord, room};
use minimq_store::{Blocking, GetRequest, ReadError, Store, StoreError};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::base::Mutex;
use crate::config::BrokerConfig;
use crate::state::{Archived, Floors, Tables};

pub(crate) use holes::Hole;
use waits::Waits;
pub(crate) use waits::unanswered;

/// How long a request waits for the archive. The read goes on afterwards, and the next attempt finds its result in the cache.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);
/// Downloaded blocks take only a small part of the free space, which the log needs more.
const ROOM_PER_SPILLED_BYTE: u64 = 16;

/// The service. It holds no store, because the store holds it.
#[derive(Debug)]
pub(crate) struct ArchiveReads {
    /// `None` without `archiveLocation`.
    reader: Option<Reader>,
    archived: Arc<Archived>,
    floors: Arc<Floors>,
    stopping: CancellationToken,
    waits: Waits,
    statistics: Mutex<times::Allowance>,
    /// The last hole that was met in each topic.
    holes: Mutex<BTreeMap<String, Hole>>,
}

impl ArchiveReads {
    pub(crate) fn new(
        place: Option<Storage>,
        config: &BrokerConfig,
        store: Weak<Store>,
        tables: &Tables,
        stopping: CancellationToken,
    ) -> Self {
        let cache_bytes = config.archive.cache_bytes.0 as usize;
        let free_bytes = move || {
            store
                .upgrade()
                .map_or(0, |store| room(&store).max(0) as u64)
        };
        let space = SpillSpace {
            folder: config.store.store_path_root_dir.clone(),
            max_bytes: Box::new(move || free_bytes() / ROOM_PER_SPILLED_BYTE),
        };
        Self {
            reader: place.map(|place| Reader::with_spill(place, cache_bytes, Some(space))),
            archived: tables.archived.clone(),
            floors: tables.floors.clone(),
            stopping,
            waits: Waits::default(),
            statistics: Mutex::default(),
            holes: Mutex::default(),
        }
    }

    pub(crate) fn figures(&self) -> ReaderStats {
        self.reader.as_ref().map(Reader::stats).unwrap_or_default()
    }

    /// Why a recent read has failed.
    pub(crate) fn failure(&self) -> Option<String> {
        self.reader.as_ref()?.failure()
    }

    /// Says so if the cache is too small for the queues that are being read.
    pub(crate) fn cache_shortage(&self) -> Option<String> {
        let text = "archived messages are downloaded several times, because the cache is too small: raise archiveCacheBytes to 2 MiB \
                    for each queue that is read at once, and restart the broker";
        self.reader
            .as_ref()?
            .is_thrashing()
            .then(|| text.to_owned())
    }

    /// Waits, without a thread, until a consumer's read at this offset finds its messages in memory.
    pub(crate) async fn load(
        &self,
        topic: &str,
        queue_id: i32,
        offset: i64,
        until: Instant,
    ) -> io::Result<()> {
        // A cache that is far too small could otherwise keep a caller loading for ever.
        if Instant::now() >= until {
            return Err(unanswered());
        }
        let loading = self.unless_stopping(self.stream_from(topic, queue_id, offset));
        let loaded = tokio::time::timeout_at(until, loading).await;
        loaded.map_err(|_| unanswered())?.map(drop)
    }

    async fn unless_stopping<T>(&self, read: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            result = read => result,
            () = self.stopping.cancelled() => Err(io::Error::other("the broker is stopping")),
        }
    }

    /// Waits for a read on this thread.
    fn wait<T>(
        &self,
        patience: Duration,
        read: impl Future<Output = io::Result<T>>,
    ) -> Result<T, StoreError> {
        let progress = || self.figures().read_bytes;
        self.waits
            .wait(patience, progress, self.unless_stopping(read))
            .map_err(failed)
    }

    fn reader(&self) -> io::Result<&Reader> {
        self.reader.as_ref().ok_or_else(|| {
            io::Error::other("these messages are archived, but this broker has no archiveLocation: set it, and restart the broker")
        })
    }

    /// The segments above a topic's floor. An expired one that is damaged must not stop readers.
    pub(crate) fn live<'a>(&self, name: &'a str, segments: &'a [Segment]) -> Topic<'a> {
        let floor = self.floors.below(name);
        Topic {
            name,
            segments: &segments[segments.partition_point(|segment| segment.to <= floor)..],
        }
    }

    async fn stream_from(
        &self,
        name: &str,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<Arc<Block>>> {
        let segments = &self.archived.segments(name);
        let read = self
            .reader()?
            .stream_from(self.live(name, segments), queue_id, offset);
        self.unless_in_hole(name, Hole { queue_id, offset }, read)
            .await
    }

    async fn block_from(
        &self,
        name: &str,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<Arc<Block>>> {
        let segments = &self.archived.segments(name);
        let read = self
            .reader()?
            .block_from(self.live(name, segments), queue_id, offset);
        self.unless_in_hole(name, Hole { queue_id, offset }, read)
            .await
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
            .look(topic, |entry| entry.queues.get(&queue_id).cloned());
        match listed.flatten() {
            Some(offsets) => offsets.start.max(self.floors.first(topic, queue_id))..offsets.end,
            None => 0..0,
        }
    }

    fn replaces(&self, topic: &str, at: i64) -> bool {
        let restored = self.archived.look(topic, |entry| entry.restored.clone());
        restored.flatten().is_some_and(|log| log.contains(&at))
    }

    fn scan(
        &self,
        request: &GetRequest<'_>,
        blocking: Blocking,
        visit: &mut dyn FnMut(ArchivedRecord) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let offset = request.offset.get();
        let read = async {
            // The broker's own looks at a single message ask for one byte.
            if request.max_bytes > 1 {
                self.stream_from(request.topic, request.queue_id, offset)
                    .await
            } else {
                self.block_from(request.topic, request.queue_id, offset)
                    .await
            }
        };
        let block = match blocking {
            Blocking::Allowed => self.wait(PATIENCE, read)?,
            Blocking::Refused => read
                .now_or_never()
                .ok_or(ReadError::WouldBlock)?
                .map_err(failed)?,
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
        self.wait(PATIENCE, self.record_in_queue(topic, queue_id, offset))
    }

    fn first_since(
        &self,
        name: &str,
        queue_id: i32,
        time_ms: i64,
    ) -> Result<Option<i64>, StoreError> {
        let segments = &self.archived.segments(name);
        let topic = self.live(name, segments);
        // Consumers ask whether a queue began after some time, and start at its end if they get no answer.
        if topic
            .segments
            .first()
            .is_some_and(|first| time_ms <= first.first_ms)
        {
            return Ok(Some(self.offsets(name, queue_id).start));
        }
        self.wait(PATIENCE, async {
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

/// A failure of the archive, as the store's reader reports it.
pub(crate) fn failed(error: io::Error) -> StoreError {
    StoreError::io("the archive", "read", error)
}
