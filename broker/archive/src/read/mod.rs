//! The archive's `Reader`, which finds messages by queue offset, with a binary search over the segments' indexes.

mod ahead;
mod cache;
mod gaps;
mod loader;
mod search;
mod spill;
mod thrashing;

use std::ops::Range;
use std::sync::Arc;
use std::{fmt, io};

use futures_util::future::select_ok;
use parking_lot::Mutex;

use self::ahead::Streams;
pub use self::gaps::Gap;
pub use self::loader::ReaderStats;
use self::loader::{Loader, OpenSegment};
pub use self::search::KeyQuery;
pub use self::spill::SpillSpace;
use crate::segment::{Block, Segment};
use crate::storage::Storage;

/// A topic and its archived segments.
#[derive(Clone, Copy, Debug)]
pub struct Topic<'a> {
    /// The topic's name.
    pub name: &'a str,
    /// In the order of the log, without overlaps.
    pub segments: &'a [Segment],
}

/// Reads an archive through caches. A failure is always an error, and is never reported as an absent message.
///
/// Any thread may poll the reader's futures. A read that needs only cached data is ready at the first poll. Dropping a
/// future does not cancel its downloads, so a caller that must not wait can poll once, and try again later.
#[derive(Clone)]
pub struct Reader {
    loader: Arc<Loader>,
    streams: Arc<Mutex<Streams>>,
}

/// The position of a segment in the topic's list, and of a block in that segment.
struct BlockLocation {
    segment: usize,
    block: usize,
    opened: OpenSegment,
}

impl fmt::Debug for Reader {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Reader").field(&self.stats()).finish()
    }
}

impl Reader {
    /// Creates a reader that caches up to `cache_bytes` of blocks, and 10 MiB of indexes and key table pages. Must be
    /// called within a tokio runtime.
    #[must_use]
    pub fn new(storage: Storage, cache_bytes: usize) -> Self {
        Self::with_spill(storage, cache_bytes, None)
    }

    /// Like [`Self::new`], with local disk space to which blocks spill when the cache is too small for all consumers.
    #[must_use]
    pub fn with_spill(storage: Storage, cache_bytes: usize, space: Option<SpillSpace>) -> Self {
        Self {
            loader: Arc::new(Loader::new(storage, cache_bytes, space)),
            streams: Arc::default(),
        }
    }

    /// Request and cache statistics, for metrics.
    #[must_use]
    pub fn stats(&self) -> ReaderStats {
        self.loader.stats()
    }

    /// The error of a read that failed within the last minute, unless a later read has shown that the cause is gone.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.loader.recent_failure()
    }

    /// Whether blocks were downloaded again and again within the last minute, because the cache is too small for its
    /// consumers.
    #[must_use]
    pub fn is_thrashing(&self) -> bool {
        self.loader.is_thrashing()
    }

    /// The block with the first record of a queue at or after an offset.
    pub async fn block_from(
        &self,
        topic: Topic<'_>,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<Arc<Block>>> {
        let Some(location) = self.locate(topic, queue_id, offset).await? else {
            return Ok(None);
        };
        self.loader
            .block(&location.opened, location.block)
            .wait()
            .await
            .map(Some)
    }

    /// As [`Self::block_from`], for a consumer: it also reads ahead.
    pub async fn stream_from(
        &self,
        topic: Topic<'_>,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<Arc<Block>>> {
        let Some(location) = self.locate(topic, queue_id, offset).await? else {
            return Ok(None);
        };
        let block = self
            .loader
            .block_for_consumer(&location.opened, location.block, offset);
        self.read_ahead(topic, &location);
        block.wait().await.map(Some)
    }

    async fn locate(
        &self,
        topic: Topic<'_>,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<BlockLocation>> {
        let mut offset = offset;
        let mut first_candidate = 0;
        while let Some((segment, opened)) = self
            .first_ending_after(topic, first_candidate, queue_id, offset)
            .await?
        {
            if let Some(block) = opened.index.blocks_from(queue_id, offset).next() {
                return Ok(Some(BlockLocation {
                    segment,
                    block,
                    opened,
                }));
            }
            // The queue's last offsets in this segment have no intact message, so continue in later segments.
            offset = opened.index.end_of(queue_id);
            first_candidate = segment + 1;
        }
        Ok(None)
    }

    /// Finds the first segment, from position `low` on, in which a queue ends after `offset`, and returns it with its
    /// position. An unreadable segment makes the search fail only if that segment may contain the offset.
    async fn first_ending_after(
        &self,
        topic: Topic<'_>,
        mut low: usize,
        queue_id: i32,
        offset: i64,
    ) -> io::Result<Option<(usize, OpenSegment)>> {
        let mut high = topic.segments.len();
        let mut found = None;
        while low < high {
            let (position, opened) = self.open_near_middle(topic, low..high).await?;
            if opened.index.end_of(queue_id) <= offset {
                low = position + 1;
            } else if opened.index.starts_at_or_before(queue_id, offset) {
                return Ok(Some((position, opened)));
            } else {
                // This segment has no record of the queue at or before `offset`, but an earlier one may have.
                high = position;
                found = Some((position, opened));
            }
        }
        Ok(found)
    }

    /// Opens the middle segment of `positions`, and returns it with its position. If that fails or stalls, also tries
    /// segments at doubling distances on both sides, and returns the first that opens, so that one bad segment does not
    /// stop the binary search.
    async fn open_near_middle(
        &self,
        topic: Topic<'_>,
        positions: Range<usize>,
    ) -> io::Result<(usize, OpenSegment)> {
        let middle = positions.start.midpoint(positions.end);
        if let Some(opened) = self
            .loader
            .open_promptly(topic.name, &topic.segments[middle])
            .await
        {
            return Ok((middle, opened));
        }
        let mut candidates = vec![middle];
        for doublings in 0..=positions.len().ilog2() {
            candidates.push((middle + (1 << doublings)).min(positions.end - 1));
            candidates.push(middle.saturating_sub(1 << doublings).max(positions.start));
        }
        let attempts = candidates.into_iter().map(|position| {
            Box::pin(async move {
                let opened = self
                    .loader
                    .open(topic.name, &topic.segments[position])
                    .await;
                opened.map(|opened| (position, opened))
            })
        });
        let (first_opened, _unfinished) = select_ok(attempts).await?;
        Ok(first_opened)
    }
}

/// Whether an error means that one object is missing or damaged, rather than that the storage is failing.
#[must_use]
pub fn is_missing_or_damaged(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::InvalidData
    )
}
